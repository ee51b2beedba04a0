//! Measures what a piece of work costs the members: CPU time and peak memory.
//!
//! A measurement begins when the members are idle, so that it excludes the flushes of earlier
//! writes. It ends when every member has applied the work.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::members::Members;

/// The unit of the times in `/proc` (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// The members are idle if together they use at most one tick in this time.
const QUIET: Duration = Duration::from_millis(100);

/// If the members are still busy after this time, their background work is measured too.
const MAX_SETTLING: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub struct Cost {
    /// User and system time of all members.
    pub cpu: Duration,
    /// The highest anonymous memory of one member.
    pub peak_bytes: usize,
}

pub struct Meter<'a> {
    members: &'a Members,
    cpu_before: Duration,
}

impl Meter<'_> {
    pub async fn start(members: &Members) -> Result<Meter<'_>> {
        wait_until_idle(members).await?;
        members.watchdog().take_peak_bytes();
        Ok(Meter {
            members,
            cpu_before: cpu_of_all(members)?,
        })
    }

    /// The CPU time so far.
    pub fn cpu(&self) -> Result<Duration> {
        Ok(cpu_of_all(self.members)? - self.cpu_before)
    }

    pub async fn finish(self) -> Result<Cost> {
        self.members.wait_until_applied().await?;
        Ok(Cost {
            cpu: self.cpu()?,
            peak_bytes: self.members.watchdog().take_peak_bytes(),
        })
    }
}

/// Waits for the members' background work, but for at most [`MAX_SETTLING`].
pub async fn wait_until_idle(members: &Members) -> Result<()> {
    members.wait_until_applied().await?;
    let started = Instant::now();
    while started.elapsed() < MAX_SETTLING {
        let earlier = cpu_of_all(members)?;
        tokio::time::sleep(QUIET).await;
        if cpu_of_all(members)? - earlier <= TICK {
            break;
        }
    }
    Ok(())
}

fn cpu_of_all(members: &Members) -> Result<Duration> {
    members.process_ids().into_iter().map(cpu_of).sum()
}

pub fn cpu_of(process_id: u32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process_id}/stat"))?;
    // The program's name may contain spaces. User and system time are the 12th and 13th field
    // after it.
    let (_, fields) = stat.rsplit_once(')').context("stat has no name")?;
    let times = fields.split_whitespace().skip(11).take(2);
    let ticks: Result<u32, _> = times.map(str::parse::<u32>).sum();
    Ok(TICK * ticks?)
}
