//! Parses and records script files. `tests/scripts/README.md` describes the format.

use anyhow::{Result, ensure};

/// The directory that `$data` stands for in a script's server flags.
const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data");

pub(crate) struct Script {
    pub(crate) paragraphs: Vec<Paragraph>,
}

pub(crate) struct Paragraph {
    /// The line number at which the paragraph starts, counted from 1.
    pub(crate) number: usize,
    pub(crate) lines: Vec<String>,
    /// The lines after `---`.
    pub(crate) output: Option<Vec<String>>,
}

impl Script {
    pub(crate) fn parse(text: &str) -> Script {
        let numbered: Vec<_> = (1..).zip(text.lines().map(str::trim_end)).collect();
        let paragraphs = numbered
            .split(|(_, line)| line.is_empty())
            .filter_map(Paragraph::parse)
            .collect();
        Script { paragraphs }
    }

    /// Finds the directives that begin with `prefix`, and returns the text after the prefix.
    pub(crate) fn directives(&self, prefix: &str) -> Vec<&str> {
        let paragraphs = self.paragraphs.iter().filter(|it| !it.has_commands());
        let found = paragraphs.filter_map(|it| it.lines[0].strip_prefix(prefix));
        found.collect()
    }

    pub(crate) fn server_flags(&self) -> Vec<String> {
        let lines = self.directives("server ");
        let flags = lines.into_iter().flat_map(str::split_whitespace);
        flags.map(|flag| flag.replace("$data", DATA)).collect()
    }

    pub(crate) fn text(&self) -> String {
        let paragraphs = self.paragraphs.iter().map(|it| match &it.output {
            Some(output) => [&it.lines[..], &["---".into()], output].concat().join("\n"),
            None => it.lines.join("\n"),
        });
        paragraphs.collect::<Vec<_>>().join("\n\n") + "\n"
    }
}

impl Paragraph {
    fn parse(numbered: &[(usize, &str)]) -> Option<Paragraph> {
        let lines: Vec<_> = numbered.iter().map(|(_, line)| line.to_string()).collect();
        let mut parts = lines.splitn(2, |line| line == "---").map(<[_]>::to_vec);
        Some(Paragraph {
            number: numbered.first()?.0,
            lines: parts.next()?,
            output: parts.next(),
        })
    }

    /// False if the paragraph contains only comments and directives.
    pub(crate) fn has_commands(&self) -> bool {
        const DIRECTIVES: [&str; 3] = ["server ", "logs ", "etcd-differs"];
        match &self.lines[..] {
            [line] if DIRECTIVES.iter().any(|word| line.starts_with(word)) => false,
            lines => !lines.iter().all(|line| line.starts_with('#')),
        }
    }
}

/// A command with the lines indented below it.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) text: String,
    pub(crate) children: Vec<Line>,
}

impl Line {
    /// Parses a paragraph's commands into a tree by their indentation. Comments are skipped.
    pub(crate) fn tree(lines: &[String]) -> Result<Vec<Line>> {
        let mut lines = lines.to_vec();
        lines.retain(|line| !line.trim_start().starts_with('#'));
        let level = lines.first().map_or(0, |line| indentation(line));
        let mut tree = Vec::new();
        for group in lines.chunk_by(|_, next| indentation(next) > level) {
            let text = group[0].trim().to_owned();
            ensure!(indentation(&group[0]) == level, "odd indentation: {text}");
            let children = Line::tree(&group[1..])?;
            tree.push(Line { text, children });
        }
        Ok(tree)
    }

    /// Expands `for NAME FROM TO`. The body is repeated for each number in `FROM..TO`. That number
    /// replaces `$NAME` and `${NAME:03}`.
    pub(crate) fn unrolled(&self) -> Result<Option<Vec<Line>>> {
        let words: Vec<&str> = self.text.split_whitespace().collect();
        let ["for", name, from, to] = words[..] else {
            return Ok(None);
        };
        let mut lines = Vec::new();
        for number in from.parse::<i64>()?..to.parse()? {
            lines.extend(self.children.iter().map(|child| child.with(name, number)));
        }
        Ok(Some(lines))
    }

    fn with(&self, name: &str, number: i64) -> Line {
        self.replaced(&|text| {
            let mut text = text.to_owned();
            // `${n:03}` pads with zeros. The width is a single digit.
            while let Some(start) = text.find(&format!("${{{name}:0")) {
                let digit_at = start + name.len() + 4;
                let digit = text[digit_at..].chars().next();
                let width = digit.and_then(|c| c.to_digit(10)).unwrap_or(0) as usize;
                text.replace_range(start..digit_at + 2, &format!("{number:0width$}"));
            }
            text = text.replace(&format!("${{{name}}}"), &number.to_string());
            text.replace(&format!("${name}"), &number.to_string())
        })
    }

    /// Applies `replace` to this line and the lines indented below it.
    pub(crate) fn replaced(&self, replace: &dyn Fn(&str) -> String) -> Line {
        Line {
            text: replace(&self.text),
            children: self
                .children
                .iter()
                .map(|child| child.replaced(replace))
                .collect(),
        }
    }
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_recorded_in_place() {
        let text = "# why\n\nserver --a=b --c\n\nput a 1\nget a\n---\nold\n\nget b\n";
        let mut script = Script::parse(text);
        assert_eq!(script.server_flags(), ["--a=b", "--c"]);
        let blocks = script.paragraphs.iter().filter(|it| it.has_commands());
        assert!(blocks.map(|block| block.number).eq([5, 10]));
        script.paragraphs[2].output = Some(vec!["new".to_owned()]);
        script.paragraphs[3].output = Some(Vec::new());
        assert_eq!(
            script.text(),
            "# why\n\nserver --a=b --c\n\nput a 1\nget a\n---\nnew\n\nget b\n---\n"
        );
    }

    #[test]
    fn loops_repeat_the_lines_below_them() {
        let lines = [
            "for i 9 11",
            "  put k${i:03} $i",
            "  txn",
            "    if mod k$i = ${i}0",
        ];
        let lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
        let tree = Line::tree(&lines).expect("well indented");
        let rounds = tree[0].unrolled().expect("numbers").expect("a loop");
        let texts: Vec<&str> = rounds.iter().map(|line| line.text.as_str()).collect();
        assert_eq!(texts, ["put k009 9", "txn", "put k010 10", "txn"]);
        assert_eq!(rounds[3].children[0].text, "if mod k10 = 100");
    }

    #[test]
    fn odd_indentation_is_a_mistake() {
        let lines = ["txn", "    then", "  else"].map(str::to_owned);
        assert!(Line::tree(&lines).is_err());
    }
}
