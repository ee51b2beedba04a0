//! Waits for a server's log. No call does, so a line can reach the file after the call's response.

use std::time::{Duration, Instant};
use std::{fs, thread};

/// A server that logs without a pause has written the earlier lines by then.
const MAX_WAIT: Duration = Duration::from_secs(5);

pub fn wait_until_idle(process_id: u32) {
    let deadline = Instant::now() + MAX_WAIT;
    while is_writing(process_id) && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(1));
    }
}

/// The log's thread sleeps only while its queue is empty.
fn is_writing(process_id: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process_id}/task")) else {
        return false;
    };
    threads
        .flatten()
        .filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok())
        .any(|stat| stat.contains("(stele-lines) R") || stat.contains("(stele-lines) D"))
}
