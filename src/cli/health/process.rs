//! Finds a running member in `/proc` and reads its options.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::{env, fs};

use crate::config::{self, Action, Config};

/// The names of the server's binary.
const SERVERS: [&str; 2] = ["etcd", "stele"];

/// Scripts in the container image that start the server as their last step.
const STARTERS: [&str; 2] = [
    "/usr/local/bin/start-member",
    "/opt/bitnami/scripts/etcd/run.sh",
];

pub(in crate::cli) struct Process {
    pub(in crate::cli) pid: u32,
    /// The program, then its arguments.
    command: Vec<String>,
}

impl Process {
    pub(super) fn read(pid: u32) -> io::Result<Process> {
        let command = read_list(&format!("/proc/{pid}/cmdline"))?;
        Ok(Process { pid, command })
    }

    /// The processes in our own cgroup. This excludes any visible processes of other containers.
    pub(super) fn in_container() -> io::Result<Vec<Process>> {
        let own_group = fs::read("/proc/self/cgroup")?;
        // Skip any process that exits while we read its files.
        let processes = fs::read_dir("/proc")?.filter_map(|entry| {
            let pid = entry.ok()?.file_name().to_str()?.parse().ok()?;
            let group = fs::read(format!("/proc/{pid}/cgroup")).ok()?;
            (group == own_group).then(|| Process::read(pid).ok())?
        });
        Ok(processes.collect())
    }

    /// All visible processes that run a server.
    pub(in crate::cli) fn members() -> io::Result<Vec<Process>> {
        let processes = fs::read_dir("/proc")?.filter_map(|entry| {
            Process::read(entry.ok()?.file_name().to_str()?.parse().ok()?).ok()
        });
        Ok(processes.filter(Process::is_member).collect())
    }

    /// The path of `name` in the process's folder of `/proc`.
    pub(in crate::cli) fn file(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.pid).into()
    }

    /// The server's flags.
    pub(in crate::cli) fn flags(&self) -> impl Iterator<Item = String> {
        let args = self.command.iter().skip(1).cloned();
        args.skip_while(|arg| arg == "serve")
    }

    pub(in crate::cli) fn variables(&self) -> io::Result<Vec<(String, String)>> {
        read_variables(&format!("/proc/{}/environ", self.pid))
    }

    pub(super) fn is_member(&self) -> bool {
        serves(&self.command)
    }

    /// Whether this is a shell that will start the server, as in `sh -c 'sleep 5; etcd'`.
    pub(super) fn will_start_member(&self) -> bool {
        let scripts = match self.command.split_first() {
            Some((program, scripts)) if program.ends_with("sh") => scripts.join("\n"),
            _ => return false,
        };
        scripts.split([';', '&', '|', '\n']).any(|command| {
            let is_prefix = |word: &&str| *word == "exec" || word.contains('=');
            let words: Vec<&str> = command.split_whitespace().skip_while(is_prefix).collect();
            serves(&words) || words.iter().any(|word| STARTERS.contains(word))
        })
    }

    /// Reads the member's options. Enters its working directory, so that relative paths resolve.
    pub(super) fn enter(&self) -> Result<Config, String> {
        let pid = self.pid;
        let variables = env::set_current_dir(format!("/proc/{pid}/cwd"))
            .and_then(|()| self.variables())
            .or_else(|error| match error.kind() {
                // We cannot read the environment of a member that runs as another user. Use our
                // own, which comes from the same container.
                ErrorKind::PermissionDenied => read_variables("/proc/self/environ"),
                _ => Err(error),
            })
            .map_err(|error| format!("process {pid}: {error}"))?;
        match config::read(self.flags(), variables) {
            Ok(Action::Serve(config)) => Ok(*config),
            Ok(Action::Help | Action::Version) => Err(format!("process {pid} is not a server")),
            Err(error) => Err(format!("options of process {pid}: {error}")),
        }
    }
}

/// Whether a command runs the server, and not one of its tools or another program.
fn serves(command: &[impl AsRef<str>]) -> bool {
    let mut words = command.iter().map(AsRef::as_ref);
    let program = words.next().and_then(|path| path.rsplit('/').next());
    program.is_some_and(|name| SERVERS.contains(&name))
        && words
            .next()
            .is_none_or(|first| first == "serve" || first.starts_with('-'))
}

fn read_variables(path: &str) -> io::Result<Vec<(String, String)>> {
    let entries = read_list(path)?;
    let pairs = entries.iter().filter_map(|entry| entry.split_once('='));
    let owned = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(owned.collect())
}

/// Reads a file of strings that each end with a zero byte.
fn read_list(path: &str) -> io::Result<Vec<String>> {
    let bytes = fs::read(path)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.split_terminator('\0').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_their_start_scripts_differ_from_other_commands() {
        for (line, is_member, will_start) in [
            ("etcd", true, false),
            ("/opt/bitnami/etcd/bin/etcd,-name,a", true, false),
            ("stele,serve", true, false),
            ("stele,healthcheck", false, false),
            ("etcdutl,--data-dir,a,defrag", false, false),
            ("etcdctl,watch,etcd", false, false),
            ("sh,-c,sleep 5 && A=b exec etcd --name a", false, true),
            ("/bin/sh,/usr/local/bin/start-member", false, true),
            ("bash,-c,chown etcd /bitnami/etcd; sleep 5", false, false),
        ] {
            let command = line.split(',').map(str::to_owned).collect();
            let process = Process { pid: 1, command };
            assert_eq!(process.is_member(), is_member, "{line}");
            assert_eq!(process.will_start_member(), will_start, "{line}");
        }
    }
}
