//! Shows progress on stderr: a bar on a terminal, and for some commands a line now and then elsewhere.

use std::time::{Duration, Instant};

use console::Term;
use indicatif::{ProgressDrawTarget, ProgressStyle};

const BAR_STEPS: u64 = 1000;
const BAR_INTERVAL: Duration = Duration::from_millis(200);

/// A short run prints no line, and an hour's run stays readable in a log.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Dropping it erases the bar.
pub(super) struct ProgressBar {
    bar: indicatif::ProgressBar,
    /// The time between two outputs. `None` if there are none.
    interval: Option<Duration>,
    shown_at: Instant,
}

impl ProgressBar {
    /// Shows nothing unless stderr is a terminal.
    pub(super) fn new() -> ProgressBar {
        // indicatif's default target would also depend on the variable TERM.
        let stderr = Term::buffered_stderr();
        let target = if stderr.is_term() {
            ProgressDrawTarget::term_like(Box::new(stderr))
        } else {
            ProgressDrawTarget::hidden()
        };
        ProgressBar {
            interval: (!target.is_hidden()).then_some(BAR_INTERVAL),
            bar: indicatif::ProgressBar::with_draw_target(Some(BAR_STEPS), target),
            shown_at: Instant::now(),
        }
    }

    /// Prints lines if stderr is not a terminal.
    pub(super) fn with_lines() -> ProgressBar {
        let mut progress = ProgressBar::new();
        progress.interval.get_or_insert(LINE_INTERVAL);
        progress
    }

    /// Draws the bar, followed by `label`. `part` is the completed fraction, from 0 to 1.
    pub(super) fn show(&mut self, part: f64, label: impl FnOnce() -> String) {
        let text = || format!("{:3.0} % {}", part.clamp(0.0, 1.0) * 100.0, label());
        self.draw("[{bar:30}] {wide_msg}", part, text);
    }

    /// Shows a text in place of the bar, for work of unknown length.
    pub(super) fn show_text(&mut self, text: impl FnOnce() -> String) {
        self.draw("{wide_msg}", 0.0, text);
    }

    /// In a template, `wide_msg` is the text, cut at the terminal's edge.
    fn draw(&mut self, template: &str, part: f64, text: impl FnOnce() -> String) {
        if self
            .interval
            .is_none_or(|interval| self.shown_at.elapsed() < interval)
        {
            return;
        }

        self.shown_at = Instant::now();
        if self.bar.is_hidden() {
            eprintln!("{}", text());
            return;
        }
        let style = ProgressStyle::with_template(template).expect("both templates are valid");
        self.bar.set_style(style.progress_chars("#-"));
        self.bar.set_message(text());
        self.bar.set_position((part * BAR_STEPS as f64) as u64);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    /// The last line that `draw` shows on a terminal of unknown size, which counts as 80 columns.
    fn drawn(draw: impl FnOnce(&mut ProgressBar)) -> String {
        let screen = tempfile::NamedTempFile::new().unwrap();
        let keyboard = File::open("/dev/null").unwrap();
        let terminal = Term::read_write_pair(keyboard, screen.reopen().unwrap());
        let mut progress = ProgressBar::new();
        progress
            .bar
            .set_draw_target(ProgressDrawTarget::term_like(Box::new(terminal)));
        progress.interval = Some(Duration::ZERO);

        draw(&mut progress);
        let output = fs::read_to_string(&screen).unwrap();
        let line = output.rsplit("\x1b[2K").next().unwrap();
        line.trim_end().to_owned()
    }

    #[test]
    fn all_bars_have_the_same_length() {
        let bar = |part| drawn(|progress| progress.show(part, String::new));
        assert_eq!(bar(0.0), "[------------------------------]   0 %");
        assert_eq!(bar(0.5), "[###############---------------]  50 %");
        assert_eq!(bar(1.2), "[##############################] 100 %");
    }

    #[test]
    fn a_long_line_does_not_wrap() {
        let long = || "x".repeat(200);
        assert_eq!(drawn(|progress| progress.show(0.5, long)).len(), 80);
        assert_eq!(drawn(|progress| progress.show_text(long)), "x".repeat(80));
    }
}
