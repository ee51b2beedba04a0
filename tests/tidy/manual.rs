//! Checks the manual's links, its index and the length of the README.

use std::fs;
use std::path::{Path, PathBuf};

use crate::citations::texts;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).expect("the page is there")
}

fn pages() -> impl Iterator<Item = PathBuf> {
    let is_page = |path: &PathBuf| path.extension().is_some_and(|it| it == "md");
    texts().into_iter().filter(is_page)
}

/// The anchors that GitHub gives to the headings.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| {
        let text = line.trim_start_matches('#').trim().to_lowercase();
        let text = text.replace(|it: char| !it.is_alphanumeric() && !"-_ ".contains(it), "");
        text.replace(' ', "-")
    })
}

#[test]
fn every_link_has_a_target() {
    let (mut wrong, mut checked) = (Vec::new(), 0);
    for page in pages() {
        let text = read(&page);
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|it| it.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                _ => page.with_file_name(file),
            };
            let has_anchor = || anchor.is_empty() || anchors(&read(&target)).any(|it| it == anchor);
            if !target.exists() || !has_anchor() {
                wrong.push(format!("{}: {link}", page.display()));
            }
            checked += 1;
        }
    }
    assert!(checked > 100, "the links were not found");
    assert!(wrong.is_empty(), "dead links:\n{}", wrong.join("\n"));
}

#[test]
fn the_index_lists_every_page() {
    let (index, docs) = (read("docs/README.md"), Path::new(ROOT).join("docs"));
    for page in pages() {
        if let Ok(name) = page.strip_prefix(&docs)
            && name != "README.md"
        {
            assert!(
                index.contains(&format!("]({})", name.display())),
                "{name:?}"
            );
        }
    }
}

#[test]
fn troubleshooting_has_every_alert() {
    let page = read("docs/operate/troubleshooting.md");
    let alerts = read("docker/monitoring/alerts.yaml");
    let names = Vec::from_iter(alerts.lines().filter_map(|it| it.split_once("- alert: ")));
    assert!(!names.is_empty());
    for (_, name) in names {
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}

#[test]
fn the_readme_has_at_most_600_words_of_prose() {
    let readme = read("README.md");
    let prose = readme.split("```").step_by(2);
    let words = prose.flat_map(str::split_whitespace).count();
    assert!(words <= 600, "{words} words");
}
