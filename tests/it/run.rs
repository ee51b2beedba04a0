//! Runs all scripts against one kind of server, several at a time, and reports
//! what differs from the recorded output.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::alone;
use crate::certainty::{Failure, announce, certain};
use crate::script::{Line, Script};
use crate::session::Session;
use crate::support::process::Program;
use crate::target::{Role, Target};

/// The time limit for one command. It is long because a command may be a loop of thousands of
/// replicated writes, and the machine may run a dozen servers at once.
const TIME_LIMIT: Duration = Duration::from_secs(240);

/// How many servers run at a time. A starting server mostly waits, so several can share a CPU.
const SERVERS_AT_A_TIME: usize = 6;

/// Selects scripts by `STELE_SCRIPTS`, a pattern for a script's [`name`] or its path, with the
/// wildcard `*`. The default is all scripts.
pub(crate) fn chosen_scripts() -> Vec<PathBuf> {
    let pattern = std::env::var("STELE_SCRIPTS").unwrap_or_else(|_| "*".to_owned());
    let mut scripts: Vec<PathBuf> = all_scripts();
    scripts.retain(|path| matches(&pattern, &name(path)) || matches(&pattern, &relative(path)));
    assert!(!scripts.is_empty(), "no script is called {pattern}");
    scripts
}

pub(crate) fn all_scripts() -> Vec<PathBuf> {
    let areas = files(&root()).into_iter().filter(|path| path.is_dir());
    let mut scripts: Vec<PathBuf> = areas.flat_map(scripts_below).collect();
    scripts.sort();
    scripts
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts")
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    entries
        .map(|entry| entry.expect("the entry was listed").path())
        .collect()
}

fn scripts_below(path: PathBuf) -> Vec<PathBuf> {
    match path.is_dir() {
        true => files(&path).into_iter().flat_map(scripts_below).collect(),
        false => vec![path],
    }
}

fn relative(path: &Path) -> String {
    let relative = path.strip_prefix(root()).expect("a path below the root");
    relative.display().to_string()
}

/// A script's area and file name, such as `watch/prev_kv`. The folders inside an area do not count,
/// so a script keeps its name when it moves between them.
fn name(path: &Path) -> String {
    let relative = relative(path);
    let parts: Vec<&str> = relative.split('/').collect();
    format!("{}/{}", parts[0], parts[parts.len() - 1])
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let Some(rest) = name.strip_prefix(before) else {
        return false;
    };
    (0..=rest.len()).any(|at| rest.is_char_boundary(at) && matches(after, &rest[at..]))
}

/// Runs the selected scripts and panics with a report if any fails. If `record` is true, it writes
/// the output into the scripts instead. The servers get `flags` in addition to a script's own.
pub(crate) fn run_all(program: Program, role: Role, flags: &'static [&str], record: bool) {
    run_scripts(chosen_scripts(), program, role, flags, record);
}

/// Like [`run_all`], for the given scripts.
pub(crate) fn run_scripts(
    scripts: impl IntoIterator<Item = PathBuf>,
    program: Program,
    role: Role,
    flags: &'static [&str],
    record: bool,
) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    let turns = Arc::new(Semaphore::new(SERVERS_AT_A_TIME));
    let mut running = JoinSet::new();
    for path in scripts {
        let (turns, shown) = (turns.clone(), relative(&path));
        if alone::is_exempt(&name(&path), program, role) {
            continue;
        }
        let run = async move {
            let _turn = turns.acquire().await;
            let attempt = || run_file(program, role, flags, &path, record);
            let announce = |failure: &Failure| announce(&shown, failure);
            let outcome = certain(program == Program::Etcd, attempt, announce).await;
            outcome.err().map(|failure| format!("{shown}\n{failure}\n"))
        };
        running.spawn_on(run, runtime.handle());
    }
    let mut failures = runtime.block_on(running.join_all());
    failures.sort();
    let report: String = failures.into_iter().flatten().collect();
    assert!(report.is_empty(), "scripts failed as {role:?}:\n\n{report}");
}

async fn run_file(
    program: Program,
    role: Role,
    flags: &[&str],
    path: &Path,
    record: bool,
) -> Result<(), Failure> {
    let mut script = Script::parse(&std::fs::read_to_string(path).context("cannot read it")?);
    if program == Program::Etcd && !script.directives("etcd-differs").is_empty() {
        return Ok(());
    }
    let mut all_flags = script.server_flags();
    all_flags.extend(flags.iter().map(ToString::to_string));
    let mut session = Session::new(Target::start(program, role, all_flags).await?);
    let mut report = String::new();
    for block in script.paragraphs.iter_mut().filter(|it| it.has_commands()) {
        let output = run_block(&mut session, &block.lines).await;
        let output = output.with_context(|| format!("{report}line {}", block.number))?;
        let expected = block.output.replace(output.clone());
        if !record && expected.as_ref() != Some(&output) {
            let difference = difference(&block.lines, &expected.unwrap_or_default(), &output);
            report += &format!("line {}:\n{difference}\n", block.number);
        }
    }
    let target = &mut session.target;
    let has_kept_role = target.has_kept_role().await;
    if report.is_empty()
        && let Err(error) = target.members_agree().await
    {
        report = error.to_string();
    }
    target.stop(true).await.with_context(|| report.clone())?;
    let expected = script.directives("logs ");
    for line in target.complaints()? {
        if program == Program::Stele && !expected.iter().any(|text| line.contains(text)) {
            report += &format!("logged: {line}\n");
        }
    }
    if record {
        std::fs::write(path, script.text()).context("cannot write it")?;
    }
    match report.is_empty() {
        true => Ok(()),
        false if has_kept_role => Err(Failure::Wrong(report)),
        false => Err(Failure::RoleLost(report)),
    }
}

async fn run_block(session: &mut Session, commands: &[String]) -> Result<Vec<String>> {
    let mut output = Vec::new();
    for line in Line::tree(commands)? {
        let printed = timeout(TIME_LIMIT, session.run(&line)).await;
        output.extend(printed.context(line.text.clone())?.context(line.text)?);
    }
    Ok(output)
}

/// Prints the commands and a diff of their output: `-` marks missing lines and `+` unexpected
/// ones.
fn difference(commands: &[String], expected: &[String], actual: &[String]) -> String {
    let mut text: String = commands
        .iter()
        .map(|line| format!("    > {line}\n"))
        .collect();
    // `common[e][a]` is the length of the longest common subsequence of `expected[e..]` and
    // `actual[a..]`. Outputs are short, so the table stays small.
    let mut common = vec![vec![0_usize; actual.len() + 1]; expected.len() + 1];
    for e in (0..expected.len()).rev() {
        for a in (0..actual.len()).rev() {
            common[e][a] = if expected[e] == actual[a] {
                common[e + 1][a + 1] + 1
            } else {
                common[e + 1][a].max(common[e][a + 1])
            };
        }
    }
    let (mut e, mut a) = (0, 0);
    while e < expected.len() || a < actual.len() {
        let (sign, line) = if e < expected.len() && a < actual.len() && expected[e] == actual[a] {
            (e, a) = (e + 1, a + 1);
            (' ', &actual[a - 1])
        } else if a == actual.len() || (e < expected.len() && common[e + 1][a] >= common[e][a + 1])
        {
            e += 1;
            ('-', &expected[e - 1])
        } else {
            a += 1;
            ('+', &actual[a - 1])
        };
        text += &format!("    {sign} {line}\n");
    }
    text
}
