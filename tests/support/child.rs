//! The one way for a test to start a process and to wait for it. [`Command`] and [`Child`] work like
//! the types of `std::process`, with these differences:
//!
//! - A child inherits no ignored or blocked signal, terminal, umask or locale, and no variable that
//!   configures etcd, its tools or a proxy.
//! - Every wait has a deadline.
//! - Dropping a [`Child`] kills it. When the test program ends, even by SIGKILL, `reaper.sh` kills
//!   all remaining descendants.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Read};
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{ChildStderr, ChildStdin, ChildStdout, ExitStatus, Output, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::Pid;

/// The time limit of one wait. It only keeps a test from hanging, so it allows for a command that
/// starts many servers on a very busy machine.
const PATIENCE: Duration = Duration::from_secs(300);

/// Short, because some tests measure from the moment at which a killed server has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The variable by which the reaper recognises the descendants of this test program.
const RUN_VARIABLE: &str = "STELE_TEST_RUN";

/// The variables that a child does not inherit, in addition to those of proxies.
const REMOVED_PREFIXES: &[&str] = &[
    "CLICOLOR",
    "ETCD_",
    "ETCDCTL_",
    "ETCDUTL_",
    "LANG",
    "LC_",
    "NOTIFY_SOCKET",
    "NO_COLOR",
    "STELE_DEV_DIR",
];

/// `script` runs its command with `SHELL`.
const FIXED_VARIABLES: [(&str, &str); 3] =
    [("LC_ALL", "C"), ("SHELL", "/bin/sh"), ("TERM", "dumb")];

static REAPER: LazyLock<Reaper> = LazyLock::new(Reaper::start);

/// By default, stdin is empty, stdout is discarded, and stderr goes to the test's output.
#[derive(Debug)]
pub struct Command {
    inner: std::process::Command,
    patience: Duration,
    is_stdout_set: bool,
    is_stderr_set: bool,
}

impl Command {
    pub fn new(program: impl AsRef<OsStr>) -> Command {
        let mut inner = isolated_command(program.as_ref());
        inner.env(RUN_VARIABLE, &REAPER.run_id);
        // In the test's own group, a logout would send the child SIGHUP, even under `nohup`.
        inner.process_group(Pid::from_child(&REAPER.process).as_raw_pid());
        inner.stdin(Stdio::null()).stderr(Stdio::piped());

        Command {
            inner,
            patience: PATIENCE,
            is_stdout_set: false,
            is_stderr_set: false,
        }
    }

    pub fn arg(&mut self, argument: impl AsRef<OsStr>) -> &mut Command {
        self.inner.arg(argument);
        self
    }

    pub fn args(&mut self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> &mut Command {
        self.inner.args(arguments);
        self
    }

    pub fn arg0(&mut self, name: &str) -> &mut Command {
        self.inner.arg0(name);
        self
    }

    pub fn env(&mut self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> &mut Command {
        self.inner.env(name, value);
        self
    }

    pub fn envs(
        &mut self,
        variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
    ) -> &mut Command {
        self.inner.envs(variables);
        self
    }

    pub fn current_dir(&mut self, dir: impl AsRef<Path>) -> &mut Command {
        self.inner.current_dir(dir);
        self
    }

    pub fn stdin(&mut self, stdin: impl Into<Stdio>) -> &mut Command {
        self.inner.stdin(stdin);
        self
    }

    pub fn stdout(&mut self, stdout: impl Into<Stdio>) -> &mut Command {
        self.inner.stdout(stdout);
        self.is_stdout_set = true;
        self
    }

    pub fn stderr(&mut self, stderr: impl Into<Stdio>) -> &mut Command {
        self.inner.stderr(stderr);
        self.is_stderr_set = true;
        self
    }

    pub fn user_and_group(&mut self, id: u32) -> &mut Command {
        self.inner.uid(id).gid(id);
        self
    }

    pub fn process_group(&mut self, group: i32) -> &mut Command {
        self.inner.process_group(group);
        self
    }

    /// Hides the child from the reaper. The child must exit by itself when its stdin ends.
    pub fn without_reaper(&mut self) -> &mut Command {
        self.inner.env_remove(RUN_VARIABLE);
        self.process_group(0)
    }

    /// Sets the time limit of each wait for the child.
    pub fn patience(&mut self, patience: Duration) -> &mut Command {
        self.patience = patience;
        self
    }

    pub fn spawn(&mut self) -> io::Result<Child> {
        let mut child = self.start(Stdio::null())?;
        if !self.is_stderr_set {
            let stderr = child.inner.stderr.take().expect("stderr is a pipe");
            thread::spawn(move || print_lines(stderr));
        }
        Ok(child)
    }

    pub fn status(&mut self) -> io::Result<ExitStatus> {
        self.spawn()?.wait()
    }

    pub fn output(&mut self) -> io::Result<Output> {
        self.start(Stdio::piped())?.wait_with_output()
    }

    fn start(&mut self, default_stdout: Stdio) -> io::Result<Child> {
        if !self.is_stdout_set {
            self.inner.stdout(default_stdout);
        }

        let mut inner = self.inner.spawn()?;
        let arguments = Vec::from_iter(self.inner.get_args());
        Ok(Child {
            stdin: inner.stdin.take(),
            stdout: inner.stdout.take().map(BufReader::new),
            inner,
            command_line: format!("{:?} {arguments:?}", self.inner.get_program()),
            patience: self.patience,
        })
    }
}

/// A wait that reaches its deadline fails with [`io::ErrorKind::TimedOut`].
#[derive(Debug)]
pub struct Child {
    pub stdin: Option<ChildStdin>,
    stdout: Option<BufReader<ChildStdout>>,
    inner: std::process::Child,
    command_line: String,
    patience: Duration,
}

impl Child {
    pub fn id(&self) -> u32 {
        self.inner.id()
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.inner)
    }

    pub fn kill(&mut self) -> io::Result<()> {
        self.inner.kill()
    }

    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.inner.try_wait()
    }

    /// Closes the child's stdin, and waits until the child has exited.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.stdin = None;

        let deadline = Instant::now() + self.patience;
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if Instant::now() >= deadline {
                return Err(self.timeout("the exit"));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    pub fn wait_with_output(mut self) -> io::Result<Output> {
        let stdout = read_to_end(self.stdout.take());
        let stderr = read_to_end(self.inner.stderr.take());
        let status = self.wait()?;

        // A descendant can keep the pipes open after the child has exited.
        Ok(Output {
            status,
            stdout: self.receive(&stdout, "the end of stdout")?,
            stderr: self.receive(&stderr, "the end of stderr")?,
        })
    }

    /// The next line of stdout with its newline, or an empty string at the end.
    pub fn read_line(&mut self) -> io::Result<String> {
        let mut stdout = self.stdout.take().expect("stdout is a pipe");
        let reading = in_thread(move || {
            let mut line = String::new();
            stdout.read_line(&mut line)?;
            Ok((stdout, line))
        });

        let (stdout, line) = self.receive(&reading, "a line")?;
        self.stdout = Some(stdout);
        Ok(line)
    }

    fn receive<T>(&self, reading: &Receiver<io::Result<T>>, what: &str) -> io::Result<T> {
        let received = reading.recv_timeout(self.patience);
        received.map_err(|_| self.timeout(what))?
    }

    fn timeout(&self, what: &str) -> io::Error {
        let text = format!(
            "timed out after {:?} waiting for {what} of {}",
            self.patience, self.command_line
        );
        io::Error::new(io::ErrorKind::TimedOut, text)
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.patience = PATIENCE;
        let ended = self.kill().and_then(|()| self.wait());
        assert!(ended.is_ok() || thread::panicking(), "{ended:?}");
    }
}

/// The process that runs `reaper.sh`. Its stdin stays open until this program ends.
///
/// `PR_SET_PDEATHSIG` would miss a server that a shell has started, and would fire as soon as the
/// thread that started a child ends.
struct Reaper {
    process: std::process::Child,
    run_id: String,
}

impl Reaper {
    fn start() -> Reaper {
        // While SIGCHLD is ignored, the kernel discards the exit status of each child.
        restore_default_action(libc::SIGCHLD).expect("SIGCHLD has a default action");

        let run_id = format!("{:032x}", rand::random::<u128>());
        let mut command = isolated_command("sh".as_ref());
        command.args(["-c", include_str!("reaper.sh"), "reaper"]);
        command.arg(format!("{RUN_VARIABLE}={run_id}"));
        command.process_group(0).stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::null());

        // If a test has started this program, that test's reaper must let this one finish.
        command.env_remove(RUN_VARIABLE);

        Reaper {
            process: command.spawn().expect("a shell can be started"),
            run_id,
        }
    }
}

#[allow(unsafe_code, reason = "std has no safe way to reset a child's signals")]
fn isolated_command(program: &OsStr) -> std::process::Command {
    let mut command = std::process::Command::new(program);
    for (name, _) in std::env::vars_os() {
        if is_removed(&name.to_string_lossy()) {
            command.env_remove(name);
        }
    }
    command.envs(FIXED_VARIABLES);

    let reset = || {
        rustix::process::umask(Mode::WGRP | Mode::WOTH);
        reset_signals()?;
        detach_from_terminal()
    };
    // SAFETY: `reset` only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(reset) };
    command
}

fn is_removed(variable: &str) -> bool {
    let is_proxy = variable.to_ascii_lowercase().ends_with("_proxy");
    is_proxy
        || REMOVED_PREFIXES
            .iter()
            .any(|prefix| variable.starts_with(prefix))
}

/// Gives the standard signals their default actions, and unblocks all signals.
#[allow(unsafe_code, reason = "rustix has no safe form of these calls")]
fn reset_signals() -> io::Result<()> {
    for signal in libc::SIGHUP..=libc::SIGSYS {
        if signal != libc::SIGKILL && signal != libc::SIGSTOP {
            restore_default_action(signal)?;
        }
    }

    let mut empty = MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initialises the set before `sigprocmask` reads it.
    unsafe {
        check(libc::sigemptyset(empty.as_mut_ptr()))?;
        check(libc::sigprocmask(
            libc::SIG_SETMASK,
            empty.as_ptr(),
            std::ptr::null_mut(),
        ))
    }
}

#[allow(unsafe_code, reason = "rustix has no safe form of this call")]
fn restore_default_action(signal: i32) -> io::Result<()> {
    // SAFETY: The default action runs no code in this process.
    match unsafe { libc::signal(signal, libc::SIG_DFL) } {
        libc::SIG_ERR => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// `setsid` would also do this, but Linux can share the CPUs by session, which would change what the
/// benchmarks measure.
#[allow(unsafe_code, reason = "rustix has no safe form of this call")]
fn detach_from_terminal() -> io::Result<()> {
    let terminal = match rustix::fs::open(c"/dev/tty", OFlags::RDONLY, Mode::empty()) {
        Ok(terminal) => terminal,
        // There is no terminal, it has hung up, or a sandbox hides it.
        Err(Errno::NXIO | Errno::IO | Errno::NOENT | Errno::ACCESS | Errno::PERM) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    // SAFETY: The descriptor is open, and this request has no argument.
    check(unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCNOTTY) })
}

fn check(returned: i32) -> io::Result<()> {
    match returned {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

fn print_lines(stderr: ChildStderr) {
    for line in BufReader::new(stderr).split(b'\n') {
        let line = line.expect("a pipe can be read");
        eprintln!("{}", String::from_utf8_lossy(&line));
    }
}

fn read_to_end(pipe: Option<impl Read + Send + 'static>) -> Receiver<io::Result<Vec<u8>>> {
    in_thread(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            pipe.read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    })
}

/// Runs a blocking read in another thread, so that the caller can give up.
fn in_thread<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || sender.send(read()));
    receiver
}
