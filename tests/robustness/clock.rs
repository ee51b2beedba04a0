//! A member's wall clock, which a test can set while the member runs.
//!
//! `clock.c` is compiled with the system's C compiler and loaded with `LD_PRELOAD`. It reads the
//! clock's offset from a file next to the member's data. The timestamps in the member's log prove
//! that the member saw its clock jump. Each jump causes a log line, because members ping each other
//! and warn if their clocks differ.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::compiler::compile;
use crate::support::process::Server;
use crate::support::wait::Wait;

/// Compiles the preload library and returns its path.
fn library() -> &'static Path {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    LIBRARY.get_or_init(|| compile("clock.c", &["-shared", "-fPIC"]))
}

/// One member's clock, which persists across restarts.
pub struct WallClock {
    /// The file that holds the offset.
    path: PathBuf,
    log: PathBuf,
}

impl WallClock {
    /// Gives a member its own clock. The member must not have started yet.
    pub fn install(server: &mut Server) -> io::Result<()> {
        let path = WallClock::of(server).path;
        std::fs::write(&path, 0_i64.to_ne_bytes())?;
        let variables = [("LD_PRELOAD", library()), ("STELE_TEST_CLOCK", &path)];
        let variables = variables.map(|(name, path)| (name.into(), path.display().to_string()));
        server.settings_mut().environment.extend(variables);
        Ok(())
    }

    pub fn of(server: &Server) -> WallClock {
        let log = server.log_path();
        let path = log.with_file_name("clock");
        WallClock { path, log }
    }

    /// Sets the offset from the machine's clock. Writes in place, because the file is memory-mapped
    /// by the member.
    pub fn set(&self, seconds: i64) {
        let file = File::options().write(true).open(&self.path);
        let file = file.expect("the plan has clocks");
        file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }

    /// Sets the offset, and waits until the member has seen the new time.
    pub async fn jump(&self, seconds: i64) {
        const TOLERANCE_SECONDS: u64 = 5;
        let place = std::fs::metadata(&self.log).expect("there is a log").len();
        self.set(seconds);
        let wait = Wait::until("the member logs its new time");
        while !self.is_seen(place, seconds, TOLERANCE_SECONDS).unwrap() {
            wait.again(seconds).await;
        }
    }

    /// Whether the member has logged a line whose timestamp is shifted by `seconds`, give or take
    /// `tolerance_seconds`. `place` is the byte offset in the log at which the search starts.
    fn is_seen(&self, place: u64, seconds: i64, tolerance_seconds: u64) -> io::Result<bool> {
        let mut log = File::open(&self.log)?;
        log.seek(SeekFrom::Start(place))?;
        let mut text = Vec::new();
        log.read_to_end(&mut text)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.expect("the machine's clock is right").as_secs();
        let shown = now.checked_add_signed(seconds);
        let shown = shown.expect("jumps end after 1970");
        Ok(String::from_utf8_lossy(&text)
            .lines()
            .filter_map(time_of)
            .any(|time| time.abs_diff(shown) <= tolerance_seconds))
    }
}

/// The timestamp of a log line, as Unix time in seconds.
fn time_of(line: &str) -> Option<u64> {
    let (_, time) = line.split_once(r#""ts":""#)?;
    let number = |from: usize, to: usize| time.get(from..to)?.parse::<u64>().ok();
    let (year, month, day) = (number(0, 4)?, number(5, 7)?, number(8, 10)?);
    let (hour, minute, second) = (number(11, 13)?, number(14, 16)?, number(17, 19)?);
    // Years begin in March here, so that a leap day is the last day of its year.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    const FROM_YEAR_0_TO_1970: u64 = 719_468;
    let leap_days = year / 4 - year / 100 + year / 400;
    let days = year * 365 + leap_days + (153 * month + 2) / 5 + day - 1 - FROM_YEAR_0_TO_1970;
    Some(((days * 24 + hour) * 60 + minute) * 60 + second)
}

#[test]
fn times_of_lines() {
    let time = |time: &str| time_of(&format!(r#"{{"level":"warn","ts":"{time}","msg":""}}"#));
    assert_eq!(time("1970-01-01T00:00:07.000000Z"), Some(7));
    assert_eq!(time("2024-02-29T23:59:59.123456Z"), Some(1_709_251_199));
    assert_eq!(time("2026-11-21T00:11:39.999999Z"), Some(1_795_219_899));
    assert_eq!(time_of("panicked"), None);
}
