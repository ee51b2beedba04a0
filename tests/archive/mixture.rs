//! Mixes faults from a seed. Once the writer has had its time to notice, a small age must mean
//! that a restore gives the live state, and the age must be small unless a fault lasts.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Instant;

use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::clock::{Clock, DAY};
use crate::place::{Place, State, age, newest, state, wait_for_age};
use crate::support::process::Server;
use crate::support::settings::{pick, random, seed, setting, share_of};
use crate::support::wait::Wait;

/// The writer trusts a check for 0.8 s, and the metric can be half a second old. The rest is slack
/// for a check that has begun before the fault.
const NOTICE_SECONDS: f64 = 2.5;

#[derive(Debug, Clone, Copy)]
enum Fault {
    ClockStep,
    LostObject,
    CutObject,
    AbsentVolume,
    WrongKey,
    Stop,
    Kill,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_small_age_means_that_a_restore_gives_the_live_state() {
    use Fault::{AbsentVolume, ClockStep, CutObject, Kill, LostObject, Stop, WrongKey};
    let (seed, place) = (seed("STELE_ARCHIVE_SEED"), Place::directory().encrypted());
    println!("STELE_ARCHIVE_SEED={seed}");
    let ((clock, settings), mut random) = (Clock::new(&place), random(seed));
    // Steps of the clock bring the bases, and each start an expiry. So no base heals a hole by chance.
    let mut server = Server::start(settings.argument("--stele-archive-retention=1h")).await;
    place.wait_for(1).await;
    let mut ahead_seconds = 0;
    for round in 0..setting("STELE_ARCHIVE_ROUNDS", share_of(12)) {
        for _ in 0..random.random_range(0..3) {
            place
                .wait_for(server.client().put(round.to_string(), "").await)
                .await;
        }
        let fault = pick(
            &mut random,
            &[
                ClockStep,
                ClockStep,
                LostObject,
                LostObject,
                CutObject,
                AbsentVolume,
                WrongKey,
                Stop,
                Kill,
            ],
        );
        println!("round {round}: {fault:?}");
        match fault {
            ClockStep => {
                ahead_seconds += pick(&mut random, &[-DAY, -30, 3600, 3600, 365 * DAY]);
                clock.set(ahead_seconds);
            }
            LostObject => damage(&place, &mut random, fs::remove_file),
            CutObject => damage(&place, &mut random, |it| {
                fs::File::options().write(true).open(it)?.set_len(9)
            }),
            AbsentVolume => {
                place.set_away(true);
                wait_for_age(&server, 1.5..).await;
                server.client().put("away", "").await;
                place.set_away(false);
            }
            WrongKey => {
                server.kill();
                place.set_key(&"b".repeat(32));
                server.restart().await;
                server.client().put("other key", "").await;
                wait_for_age(&server, 1.5..).await;
                server.kill();
                place.set_key(&"a".repeat(32));
            }
            Stop => server.stop().await,
            Kill => server.kill(),
        }
        if !server.is_running() {
            server.restart().await;
        }
        if random.random() {
            server.client().put("after", "").await;
        }
        let (wait, began) = (
            Wait::until("the age is small").every_ms(100),
            Instant::now(),
        );
        while began.elapsed().as_secs_f64() - age(&server).await < NOTICE_SECONDS {
            wait.again(server.log_tail()).await;
        }
        let live = state(&server.client()).await;
        assert_eq!(
            restore(&place, live),
            Ok(live),
            "{:#?}\n{}",
            place.objects(),
            server.log_tail()
        );
    }
}

/// Prefers the objects that the newest state needs.
fn damage(place: &Place, random: &mut StdRng, harm: fn(PathBuf) -> std::io::Result<()>) {
    let objects = match random.random_range(0..3) {
        0 => place.objects(),
        1 => Vec::from_iter(place.objects_in("bases").pop()),
        _ => place.objects_in("log").into_iter().rev().take(3).collect(),
    };
    if let Some(object) = objects.choose(random) {
        println!("  {}", object.display());
        // The writer may have deleted or renamed it meanwhile.
        assert!(
            harm(object.clone())
                .err()
                .is_none_or(|it| it.kind() == ErrorKind::NotFound)
        );
    }
}

/// A lost object can split a line. If the clock has stepped too, the restore asks for the line.
fn restore(place: &Place, live: State) -> Result<State, String> {
    place.restore(&[]).or_else(|error| {
        println!("  {error}");
        let lines = place.lines();
        let line = lines.iter().rfind(|it| newest(it)["revision"] == live.0);
        let line = line
            .filter(|_| error.contains("several lines fit"))
            .ok_or(error)?;
        place.restore(&["--line", line["line"].as_str().unwrap()])
    })
}
