//! Runs the command-line tools of stele and of real etcd.

use std::ffi::OsStr;
use std::fmt::Debug;
use std::path::PathBuf;
use std::process::{Output, Stdio};

use crate::support::child::{Child, Command};
use crate::support::process::Program;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tool {
    Stele,
    Etcdctl,
    Etcdutl,
}

impl Tool {
    fn path(self) -> PathBuf {
        let name = match self {
            Tool::Stele => return Program::Stele.path(),
            Tool::Etcdctl => "etcdctl",
            Tool::Etcdutl => "etcdutl",
        };
        Program::Etcd.path().with_file_name(name)
    }
}

/// Runs a tool that must succeed; returns what it prints.
pub(crate) fn run(tool: Tool, arguments: &[impl AsRef<OsStr> + Debug]) -> String {
    let output = try_run(tool, arguments);
    assert!(
        output.status.success(),
        "{tool:?} {arguments:?}: {}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("tools print text")
}

pub(crate) fn try_run(tool: Tool, arguments: &[impl AsRef<OsStr>]) -> Output {
    let path = tool.path();
    let output = Command::new(&path).args(arguments).output();
    output.unwrap_or_else(|error| panic!("cannot run {}: {error}", path.display()))
}

/// Starts a tool in the background and discards its output.
pub(crate) fn spawn(tool: Tool, arguments: &[String], variables: &[(&str, &str)]) -> Child {
    let path = tool.path();
    let child = Command::new(&path)
        .args(arguments)
        .envs(variables.iter().copied())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    child.unwrap_or_else(|error| panic!("cannot run {}: {error}", path.display()))
}
