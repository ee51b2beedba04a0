//! Reads a server's resource usage from `/proc/<pid>`: CPU time from `stat`, and memory from
//! `status`. Disk writes are counted for the whole machine. An unreadable file causes a panic, so
//! that a missing number never appears as zero.

use std::fs;

/// The length of a clock tick, which is the unit of times in `/proc`. There are 100 ticks per
/// second (`USER_HZ`) on every architecture that this project builds for.
const TICK_US: u64 = 10_000;

/// A target's processes, one per member. All figures are summed over them.
#[derive(Clone, Debug)]
pub struct Processes {
    all: Vec<Process>,
}

impl Processes {
    pub fn new(ids: impl Iterator<Item = u32>) -> Processes {
        Processes {
            all: ids.map(|id| Process { id }).collect(),
        }
    }

    /// User and system time of all threads since the processes began.
    pub fn cpu_us(&self) -> u64 {
        self.all.iter().map(|process| process.cpu_us()).sum()
    }

    /// The sum of the processes' peak resident memory since their start or the last
    /// [`Processes::reset_peak`].
    pub fn peak_rss_bytes(&self) -> u64 {
        let peaks = self.all.iter().map(|process| process.peak_rss_bytes());
        peaks.sum()
    }

    pub fn reset_peak(&self) {
        self.all.iter().for_each(|process| process.reset_peak());
    }
}

#[derive(Clone, Copy, Debug)]
struct Process {
    id: u32,
}

/// Syncs all file systems, then returns the bytes written to all disks since boot. Nothing else
/// should write during a run.
///
/// Linux's per-process counter would be too high. It counts a whole folio (a group of cached pages)
/// each time the folio becomes dirty. With small appends to a log, the same folio is counted many
/// times.
pub fn disk_bytes() -> u64 {
    rustix::fs::sync();
    let path = "/proc/vmstat";
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("no {path}: {error}"));
    labelled(&text, "pgpgout ") * 1024
}

impl Process {
    fn cpu_us(self) -> u64 {
        let stat = self.read("stat");
        // The second field is the program's name, which may contain spaces and parentheses. The
        // third field starts after the last `)`.
        let (_, after_name) = stat.rsplit_once(')').expect("stat holds the name");
        let field = |number: usize| -> u64 {
            let text = after_name.split_ascii_whitespace().nth(number - 3);
            text.and_then(|text| text.parse().ok())
                .unwrap_or_else(|| panic!("field {number} of stat is no number: {stat}"))
        };
        (field(14) + field(15)) * TICK_US
    }

    fn peak_rss_bytes(self) -> u64 {
        labelled(&self.read("status"), "VmHWM:") * 1024
    }

    fn reset_peak(self) {
        let path = self.path("clear_refs");
        fs::write(&path, "5").unwrap_or_else(|error| panic!("cannot write {path}: {error}"));
    }

    fn path(self, file: &str) -> String {
        format!("/proc/{}/{file}", self.id)
    }

    fn read(self, file: &str) -> String {
        let path = self.path(file);
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
    }
}

/// Returns the number that follows `label`. Each line of `text` has the form `label number unit`.
fn labelled(text: &str, label: &str) -> u64 {
    text.lines()
        .find_map(|line| line.strip_prefix(label))
        .and_then(|rest| rest.split_ascii_whitespace().next())
        .and_then(|number| number.parse().ok())
        .unwrap_or_else(|| panic!("no {label} in {text}"))
}
