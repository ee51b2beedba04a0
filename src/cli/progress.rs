//! A progress bar on stderr, shown only on a terminal.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

pub(super) struct ProgressBar {
    /// When the bar was last drawn. `None` if stderr is not a terminal.
    drawn_at: Option<Instant>,
    is_drawn: bool,
}

impl ProgressBar {
    const INTERVAL: Duration = Duration::from_millis(200);

    pub(super) fn new() -> ProgressBar {
        ProgressBar {
            drawn_at: io::stderr().is_terminal().then(Instant::now),
            is_drawn: false,
        }
    }

    /// Draws the bar, followed by `label`. `part` is the completed fraction, from 0 to 1.
    pub(super) fn show(&mut self, part: f64, label: impl FnOnce() -> String) {
        let Some(drawn_at) = &mut self.drawn_at else {
            return;
        };
        if drawn_at.elapsed() >= ProgressBar::INTERVAL {
            *drawn_at = Instant::now();
            self.is_drawn = true;
            eprint!("\r{} {}", bar(part), label());
        }
    }
}

impl Drop for ProgressBar {
    /// Erases the bar before other output follows.
    fn drop(&mut self) {
        if self.is_drawn {
            const ERASE_LINE: &str = "\x1b[2K";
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
