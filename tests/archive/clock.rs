//! A member's wall clock steps. That restores no wrong state, hides no failure and deletes nothing.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::place::{Place, newest, state, wait_for_age, wait_for_log};
use crate::support::child::Command;
use crate::support::process::{Server, Settings};
use crate::support::wait::Wait;

pub const DAY: i64 = 24 * 60 * 60;

pub struct Clock(File);

impl Clock {
    /// Servers with the returned settings have this clock.
    pub fn new(place: &Place) -> (Clock, Settings) {
        let (offset, library) = (place.path("offset"), place.path("clock.so"));
        let compiled = Command::new(std::env::var("CC").unwrap_or("cc".into()))
            .args(["-shared", "-fPIC", "tests/archive/clock.c", "-o"])
            .arg(&library)
            .arg(format!("-DOFFSET_FILE={offset:?}"))
            .status();
        assert!(compiled.expect("a C compiler").success());
        let settings = place
            .watchful()
            .variable("LD_PRELOAD", library.to_str().unwrap());
        (Clock(File::create(offset).unwrap()), settings)
    }

    pub fn set(&self, ahead_seconds: i64) {
        self.0
            .write_all_at(&ahead_seconds.to_ne_bytes(), 0)
            .unwrap();
    }
}

/// Returns the option that restores the time of a new write.
async fn write(place: &Place, server: &Server) -> String {
    let line = place.wait_for(server.client().put("key", "").await).await;
    format!("--time={}", newest(&line)["time"].as_str().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_time_that_the_clock_has_passed_twice_is_a_question() {
    let place = Place::directory();
    let (clock, settings) = Clock::new(&place);
    clock.set(-4000);
    let server = Server::start(settings).await;
    place.wait_for(1).await;
    let early = (write(&place, &server).await, state(&server.client()).await);
    // Nothing is written while the clock is ahead, so the names of the segments show no step.
    clock.set(-1000);
    let (wait, mut heartbeats) = (Wait::until("the member has read the clock"), Vec::new());
    while heartbeats.len() < 8 {
        heartbeats.push(place.lines()[0]["complete_at"].clone());
        heartbeats.dedup();
        wait.again(&heartbeats).await;
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    clock.set(-3000);
    let twice = write(&place, &server).await;
    clock.set(0);
    let late = (write(&place, &server).await, state(&server.client()).await);
    write(&place, &server).await;

    let question = place.restore(&[&twice]).unwrap_err();
    assert!(
        question.contains("\n  revision 2 ") && question.contains("\n  revision 3 "),
        "{question}"
    );
    for (time, expected) in [early, late] {
        assert_eq!(place.restore(&[&time]), Ok(expected));
    }
    assert!(
        place
            .tool("list", &[])
            .unwrap()
            .contains("CLOCK: after revision 2")
    );
    clock.set(-DAY);
    place.set_away(true);
    wait_for_age(&server, 2.0..).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn one_start_with_a_wrong_clock_and_retention_deletes_nothing() {
    let place = Place::directory();
    let (clock, settings) = Clock::new(&place);
    clock.set(-30 * DAY);
    let mut server = Server::start(settings).await;
    place.wait_for(1).await;
    for day in 1..=3 {
        clock.set((day - 30) * DAY);
        write(&place, &server).await;
        let wait = Wait::until("the day has its base");
        while place.lines()[0]["bases"].as_i64() <= Some(day) {
            wait.again(place.lines()).await;
        }
    }
    server.stop().await;
    assert!(
        place
            .tool("verify", &[])
            .unwrap_err()
            .contains("its writer is silent")
    );
    place.tool("verify", &["--ended"]).unwrap();

    let objects = place.objects();
    clock.set(365 * DAY);
    server
        .settings_mut()
        .arguments
        .push("--stele-archive-retention=3m".into());
    server.restart().await;
    // The warning follows the first expiry.
    wait_for_log(&server, "a new --stele-archive-retention will take effect").await;
    assert!(objects.iter().all(|it| it.exists()));
}
