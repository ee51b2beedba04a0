//! Shows progress on stderr: a bar on a terminal, and for some commands a line now and then elsewhere.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

const ERASE_LINE: &str = "\x1b[2K";

/// The terminal cuts a long text that is between these. If it wrapped, only its last row would be erased.
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

pub(super) struct ProgressBar {
    is_terminal: bool,
    /// The time between two outputs. `None` if there are none.
    interval: Option<Duration>,
    shown_at: Instant,
    is_drawn: bool,
}

impl ProgressBar {
    const BAR_INTERVAL: Duration = Duration::from_millis(200);

    /// A short run prints no line, and an hour's run stays readable in a log.
    const LINE_INTERVAL: Duration = Duration::from_secs(10);

    /// Shows nothing unless stderr is a terminal.
    pub(super) fn new() -> ProgressBar {
        let is_terminal = io::stderr().is_terminal();
        ProgressBar {
            is_terminal,
            interval: is_terminal.then_some(ProgressBar::BAR_INTERVAL),
            shown_at: Instant::now(),
            is_drawn: false,
        }
    }

    /// Prints lines if stderr is not a terminal.
    pub(super) fn with_lines() -> ProgressBar {
        let mut progress = ProgressBar::new();
        progress.interval.get_or_insert(ProgressBar::LINE_INTERVAL);
        progress
    }

    /// Draws the bar, followed by `label`. `part` is the completed fraction, from 0 to 1.
    pub(super) fn show(&mut self, part: f64, label: impl FnOnce() -> String) {
        self.show_text(|| format!("{} {}", bar(part), label()));
    }

    /// Shows a text in place of the bar, for work of unknown length.
    pub(super) fn show_text(&mut self, text: impl FnOnce() -> String) {
        if self
            .interval
            .is_none_or(|interval| self.shown_at.elapsed() < interval)
        {
            return;
        }

        self.shown_at = Instant::now();
        if self.is_terminal {
            self.is_drawn = true;
            // One write, so that no signal leaves the wrapping off.
            let line = format!("\r{ERASE_LINE}{WRAP_OFF}{}{WRAP_ON}", text());
            eprint!("{line}");
        } else {
            eprintln!("{}", text());
        }
    }
}

impl Drop for ProgressBar {
    /// Erases the bar before other output follows.
    fn drop(&mut self) {
        if self.is_drawn {
            eprint!("\r{ERASE_LINE}");
        }
    }
}

fn bar(part: f64) -> String {
    const WIDTH: usize = 30;
    let part = part.clamp(0.0, 1.0);
    let done = (part * WIDTH as f64) as usize;
    format!("[{:-<WIDTH$}] {:3.0} %", "#".repeat(done), part * 100.0)
}

#[cfg(test)]
mod tests {
    use super::bar;

    #[test]
    fn all_bars_have_the_same_length() {
        assert_eq!(bar(0.0), "[------------------------------]   0 %");
        assert_eq!(bar(0.5), "[###############---------------]  50 %");
        assert_eq!(bar(1.2), "[##############################] 100 %");
    }
}
