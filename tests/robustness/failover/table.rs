//! The medians of each event's runs, their verdict, and the table that shows them.

use std::collections::BTreeSet;

use super::event::{ALL, CLIENTS, EVENTS, Event, HEALTHY, Promise};
use crate::columns::align;
use crate::stage::clients::{Felt, Report};
use crate::stage::median;

/// stele is *clearly worse* if a figure exceeds etcd's times this factor, plus the figure's margin.
const FACTOR: f64 = 1.5;

/// etcd ends the watches of a member 3 to 5 s after it is cut off. The client gets one more second
/// to watch on another member.
const MOVED_WATCH_SECONDS: f64 = 6.0;

/// A number that describes what a client has felt. Lower is better.
struct Figure {
    name: &'static str,
    read: fn(&Felt) -> f64,
    margin: f64,
    decimals: usize,
}

const PAUSE: Figure = seconds("pause", |felt| felt.pause_seconds);
const SLOWEST: Figure = seconds("slowest call", |felt| felt.slowest_seconds);
const FAILED: Figure = calls("failed calls", |felt| felt.failed_calls().into());
const FAILED_PUTS: Figure = calls("failed puts", |felt| felt.puts.failed.into());
const SILENCE: Figure = seconds("watch silent", |felt| felt.silence_seconds);
const LEASE: Figure = Figure {
    margin: 0.0,
    ..calls("lease lost", |felt| felt.is_lease_lost.into())
};
/// etcd's Go client treats the end of a watch as final, so stele may end one only where etcd does.
const ENDED: Figure = Figure {
    margin: 0.0,
    ..calls("watch ended", |felt| (felt.watch_ends > 0).into())
};
/// [`ENDED`] is not judged in this event. The proxy holds the leader's data but lets TCP's
/// acknowledgements pass, so etcd's one-way streams survive while stele's pings fail. If the packets
/// are dropped instead, both servers end the watch.
const ONE_WAY_EVENT: &str = "leader-cannot-send";
const FIGURES: [Figure; 7] = [PAUSE, SLOWEST, FAILED, FAILED_PUTS, SILENCE, ENDED, LEASE];

/// The margin is the random part of an election timeout.
const fn seconds(name: &'static str, read: fn(&Felt) -> f64) -> Figure {
    Figure {
        name,
        read,
        margin: 1.0,
        decimals: 2,
    }
}

/// The margin is the puts of half a second.
const fn calls(name: &'static str, read: fn(&Felt) -> f64) -> Figure {
    Figure {
        name,
        read,
        margin: 5.0,
        decimals: 0,
    }
}

pub struct Row {
    pub event: Event,
    /// etcd's and stele's.
    pub runs: [Vec<Report>; 2],
}

impl Row {
    pub fn new(event: Event) -> Row {
        let runs = Default::default();
        Row { event, runs }
    }

    pub fn faults(&self) -> Vec<String> {
        let ([_, runs], event) = (&self.runs, self.event.name);
        if self.clients().is_empty() {
            return vec![format!("{event}: a server has no run")];
        }
        let mut faults = self.broken_promises();
        faults.extend(
            runs.iter()
                .filter_map(|run| run.violations.first().cloned()),
        );
        for (client, name) in self.clients().iter().enumerate() {
            for figure in &FIGURES {
                let [etcd, stele] = self.medians(client, figure);
                let is_judged = event != ONE_WAY_EVENT || figure.name != ENDED.name;
                if is_judged && stele > etcd * FACTOR + figure.margin {
                    let (what, cell) = (figure.name, self.cell(client, figure));
                    faults.push(format!("{name} is clearly worse: {what} {cell}"));
                }
            }
        }
        faults.iter().map(|it| format!("{event}: {it}")).collect()
    }

    /// A promise of no errors holds for every run. The other limits hold for the medians.
    fn broken_promises(&self) -> Vec<String> {
        let [_, runs] = &self.runs;
        let rules = match self.event.promise {
            None => Vec::new(),
            Some(Promise::OthersGoOn) => {
                let is_clean = |run: &Report| run.clients[HEALTHY].failed_calls() == 0;
                let [_, slowest] = self.medians(HEALTHY, &SLOWEST);
                let has_short_timeouts = self.event.has_short_timeouts;
                let limit_seconds = if has_short_timeouts { 0.5 } else { 2.5 };
                vec![
                    (runs.iter().all(is_clean), "healthy got an error"),
                    (
                        slowest < limit_seconds,
                        "healthy waited for 2.5 election timeouts or more",
                    ),
                ]
            }
            Some(Promise::ClientsMove) => {
                let is_clean = |run: &Report| run.clients[ALL].gets.failed == 0;
                let [etcd, stele] = self.medians(ALL, &FAILED_PUTS);
                let [_, silence] = self.medians(ALL, &SILENCE);
                vec![
                    (runs.iter().all(is_clean), "all had a failed get"),
                    (
                        stele <= etcd / 2.0,
                        "all had over half of etcd's failed puts",
                    ),
                    (
                        silence < MOVED_WATCH_SECONDS,
                        "all had a silent watch for longer than etcd's timing allows",
                    ),
                ]
            }
            Some(Promise::AllGoOn) => {
                let clients = || runs.iter().flat_map(|run| &run.clients);
                let failed_calls: u32 = clients().map(Felt::failed_calls).sum();
                let watch_ends: u32 = clients().map(|felt| felt.watch_ends).sum();
                let has_events = |client| {
                    let [_, silence] = self.medians(client, &SILENCE);
                    silence < 2.5
                };
                vec![
                    (failed_calls == 0, "a client got an error"),
                    (watch_ends == 0, "a watch ended"),
                    (
                        (0..CLIENTS.len()).all(has_events),
                        "a watch was silent for 2.5 s or more",
                    ),
                ]
            }
        };
        let broken = rules.into_iter().filter(|(holds, _)| !holds);
        broken.map(|(_, text)| text.to_owned()).collect()
    }

    /// The clients that have a run on both servers.
    fn clients(&self) -> &'static [&'static str] {
        let count = |runs: &Vec<Report>| runs.first().map_or(0, |run| run.clients.len());
        &CLIENTS[..self.runs.iter().map(count).min().unwrap_or(0)]
    }

    fn medians(&self, client: usize, figure: &Figure) -> [f64; 2] {
        let read = |run: &Report| (figure.read)(&run.clients[client]);
        self.runs.each_ref().map(|it| median(it.iter().map(read)))
    }

    fn cell(&self, client: usize, figure: &Figure) -> String {
        let ([etcd, stele], decimals) = (self.medians(client, figure), figure.decimals);
        format!("{stele:.decimals$} / {etcd:.decimals$}")
    }

    /// stele's errors in a row that has failed, and the guarantees that etcd has broken.
    fn notes(&self) -> BTreeSet<String> {
        let ([etcd, stele], event) = (&self.runs, self.event.name);
        let broken = etcd.iter().filter_map(|run| run.violations.first());
        let mut notes: BTreeSet<_> = broken.map(|it| format!("{event}, etcd: {it}\n")).collect();
        if !self.faults().is_empty() {
            for (felt, name) in stele.iter().flat_map(|run| run.clients.iter().zip(CLIENTS)) {
                let note = |error| format!("{event}, stele, {name}: {error:.120}\n");
                notes.extend(felt.errors.keys().map(note));
            }
        }
        notes
    }
}

pub fn render(rows: &[Row]) -> String {
    const NOISE: Figure = seconds("noise", |felt| felt.lateness_seconds);
    let headings = FIGURES.map(|figure| figure.name).join("|");
    let mut lines = vec![format!("event|client|{headings}|noise|verdict")];
    for row in rows {
        let event = row.event.name;
        let verdict = if row.faults().is_empty() {
            "ok"
        } else {
            "FAILED"
        };
        for (client, name) in row.clients().iter().enumerate() {
            let cells = FIGURES.map(|figure| row.cell(client, &figure)).join("|");
            let noise = row.cell(client, &NOISE);
            lines.push(match client {
                HEALTHY => format!("{event}|{name}|{cells}|{noise}|{verdict}"),
                _ => format!("|{name}|{cells}"),
            });
        }
    }
    let (table, notes) = (
        align(&lines),
        String::from_iter(rows.iter().flat_map(Row::notes)),
    );
    format!("Medians, stele / etcd. Times are in seconds.\n{table}\n{notes}")
}

#[test]
fn an_event_fails_if_stele_is_clearly_worse_or_breaks_a_promise() {
    // `change` applies to the first `runs` of stele's three runs.
    let fails = |name: &str, runs: usize, change: fn(&mut Report)| {
        let mut row = Row::new(EVENTS.into_iter().find(|it| it.name == name).unwrap());
        let mut report = Report::default();
        report.clients.resize_with(CLIENTS.len(), Felt::default);
        row.runs[1] = vec![report.clone(); 3];
        row.runs[1][..runs].iter_mut().for_each(change);
        for felt in &mut report.clients {
            (felt.puts.failed, felt.slowest_seconds, felt.silence_seconds) = (25, 7.0, 12.0);
        }
        row.runs[0].push(report);
        !row.faults().is_empty()
    };
    assert!(EVENTS.iter().all(|event| !fails(event.name, 0, |_| {})));
    assert!(!fails("nothing", 3, |run| run.clients[ALL].puts.failed = 30));
    assert!(!fails("nothing", 1, |run| run.clients[ALL].puts.failed = 58));
    assert!(fails("nothing", 2, |run| run.clients[ALL].puts.failed = 58));
    assert!(fails("nothing", 2, |run| run.clients[2].is_lease_lost = true));
    assert!(fails("nothing", 1, |run| run
        .violations
        .push("lost".into())));
    let (frozen, cut) = ("leader-frozen", "follower-cut-off");
    assert!(fails(frozen, 1, |run| run.clients[HEALTHY].puts.failed = 1));
    assert!(fails(frozen, 2, |run| run.clients[0].slowest_seconds = 2.6));
    let short = "leader-frozen-200ms";
    assert!(!fails(short, 3, |run| run.clients[0].slowest_seconds = 0.4));
    assert!(fails(short, 2, |run| run.clients[0].slowest_seconds = 0.6));
    assert!(fails(cut, 1, |run| run.clients[ALL].gets.failed = 1));
    assert!(!fails(cut, 3, |run| run.clients[ALL].puts.failed = 12));
    assert!(fails(cut, 2, |run| run.clients[ALL].puts.failed = 13));
    assert!(!fails(cut, 3, |run| run.clients[ALL].silence_seconds = 5.2));
    assert!(fails(cut, 2, |run| run.clients[ALL].silence_seconds = 6.1));
    assert!(fails("nothing", 2, |run| run.clients[ALL].watch_ends = 1));
    let stalled = "follower-disk-stalled";
    assert!(fails(stalled, 1, |run| run.clients[2].puts.failed = 1));
    assert!(fails(stalled, 1, |run| run.clients[2].watch_ends = 1));
    assert!(fails(stalled, 2, |run| run.clients[2].silence_seconds = 2.6));
}
