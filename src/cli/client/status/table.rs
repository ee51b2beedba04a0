//! The terminal's form of `status`: a row for each member, and below the table a note on each
//! trouble. No line is wider than [`MAX_COLUMNS`], and all text from a server is escaped.

use indexmap::IndexSet;
use unicode_width::UnicodeWidthStr as _;

use super::survey::{Reading, Sighting, Vitals};
use crate::cli::client::error::{CallErrorKind, NO_LEADER, NO_LEADER_EXPLANATION};
use crate::cli::client::metrics_page::DIAL_FAILURE_HINT;
use crate::cli::print::{printable, rounded_bytes};

const MAX_COLUMNS: usize = 100;

/// Fits an id, and `999 MB of 2.1 GB`. A name may take what the other cells leave.
const MAX_CELL_COLUMNS: usize = 16;

/// The threshold of the alert `SteleSlowDisk`: ten times what a good disk needs at worst.
const SLOW_SYNC_SECONDS: f64 = 0.1;

const GAP: &str = "  ";

const HEADERS: [&str; 7] = ["NAME", "ID", "ROLE", "SERVER", "LAG", "SPACE", "TROUBLE"];

/// For each known error of `Status`: a part of its text, the table's words, and the note.
const KNOWN_ERRORS: [(&str, &str, &str); 3] = [
    (NO_LEADER, "no leader", NO_LEADER_EXPLANATION),
    (
        "alarm:NOSPACE",
        "no space",
        "The alarm NOSPACE is raised: puts fail. See `stele top`, and the manual's runbooks.md.",
    ),
    (
        "alarm:CORRUPT",
        "corrupt",
        "The alarm CORRUPT is raised: a member's data differs. `etcdctl alarm list` names it.",
    ),
];

type Cells = [String; HEADERS.len()];

pub(super) fn render(sightings: &[Sighting]) -> String {
    let mut rows = vec![HEADERS.map(str::to_owned)];
    let (mut notes, mut answered) = (IndexSet::new(), IndexSet::new());
    for sighting in sightings {
        // Several endpoints may lead to one member.
        if sighting.vitals().is_some() && !answered.insert((sighting.id(), name(sighting))) {
            continue;
        }
        let mut troubles = troubles(sighting);
        troubles.extend(late_volume(sighting));
        troubles.extend(slow_disk(sighting));
        troubles.extend(dial_failure(sighting, sightings));
        let (words, explained): (IndexSet<_>, Vec<_>) = troubles.into_iter().unzip();
        notes.extend(explained);
        rows.push(cells(sighting, sightings, words.first().unwrap_or(&"none")));
        for further in words.iter().skip(1) {
            rows.push(["", "", "", "", "", "", further].map(str::to_owned));
        }
    }
    let answers = sightings.iter().filter_map(Sighting::vitals);
    let mut members = answers.flat_map(|it| &it.members);
    if members.any(|member| sightings.iter().all(|it| it.id() != Some(member.id))) {
        notes.insert("The cluster has more members. --cluster shows them all.".to_owned());
    }
    let blank = if notes.is_empty() { "" } else { "\n" };
    aligned(&rows) + blank + &String::from_iter(notes.iter().map(|note| wrapped(note)))
}

fn name(sighting: &Sighting) -> String {
    printable(match &sighting.member {
        Some(member) if member.name.is_empty() => b"(no name)",
        Some(member) => member.name.as_bytes(),
        None => sighting.endpoint.as_bytes(),
    })
}

fn cells(sighting: &Sighting, all: &[Sighting], trouble: &str) -> Cells {
    let vitals = sighting.vitals();
    let role = match (vitals, &sighting.member) {
        (Some(vitals), _) if is_leader(vitals) => Some("leader"),
        (Some(vitals), _) if vitals.status.is_learner => Some("learner"),
        (Some(_), _) => Some("follower"),
        (None, Some(member)) if member.is_learner => Some("learner"),
        (None, _) => None,
    };
    let cells = [
        Some(name(sighting)),
        sighting.id().map(|id| format!("{id:x}")),
        role.map(str::to_owned),
        vitals.map(|it| printable(it.server.as_bytes())),
        vitals.and_then(|it| lag(it, all)).map(|it| it.to_string()),
        vitals.map(space),
        Some(trouble.to_owned()),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn is_leader(vitals: &Vitals) -> bool {
    vitals.status.header.map(|it| it.member_id) == Some(vitals.status.leader)
}

/// The number of committed entries that a member has not applied. It needs the leader's answer,
/// because a member that is cut off does not know what it misses.
fn lag(vitals: &Vitals, all: &[Sighting]) -> Option<u64> {
    let cluster = |it: &Vitals| it.status.header.map(|header| header.cluster_id);
    let answers = all.iter().filter_map(Sighting::vitals);
    let leaders = answers.filter(|it| is_leader(it) && cluster(it) == cluster(vitals));
    let committed = leaders.map(|it| it.status.raft_index).max()?;
    Some(committed.saturating_sub(vitals.status.raft_applied_index))
}

fn space(vitals: &Vitals) -> String {
    let used = rounded_bytes(vitals.used_bytes);
    match vitals.limit_bytes {
        Some(limit) => format!("{used} of {}", rounded_bytes(limit)),
        None => used,
    }
}

/// Returns the table's words and the note for each trouble.
fn troubles(sighting: &Sighting) -> Vec<(&'static str, String)> {
    let note = |text: &str| format!("{}: {}", name(sighting), printable(text.as_bytes()));
    let explain = |error: &String| match KNOWN_ERRORS.iter().find(|it| error.contains(it.0)) {
        Some(&(_, words, note)) => (words, note.to_owned()),
        None if error.contains("is damaged") => ("damaged", note(error)),
        None => ("error", note(error)),
    };
    match &sighting.reading {
        Reading::Answered(vitals) => vitals.status.errors.iter().map(explain).collect(),
        Reading::Failed(error) if error.kind == CallErrorKind::Refused => {
            vec![("refused", note(&error.to_string()))]
        }
        Reading::Failed(error) => vec![("no status", note(&error.to_string()))],
        Reading::NotStarted => vec![("not started", note("it was added, but has not joined yet"))],
    }
}

fn late_volume(sighting: &Sighting) -> Option<(&'static str, String)> {
    let note = format!(
        "{}: a volume hides its data directory, so its next start will see other data. Read \"A late \
         volume\" in the manual's repair.md before you restart any member.",
        name(sighting)
    );
    sighting
        .vitals()?
        .page
        .has_late_volume()
        .then_some(("late volume", note))
}

fn slow_disk(sighting: &Sighting) -> Option<(&'static str, String)> {
    let seconds = sighting.vitals()?.page.sync_seconds()?;
    let note = format!(
        "{}: a sync takes {seconds:.1} s. Writes wait for this disk whenever the other members are \
         no majority.",
        name(sighting)
    );
    (seconds > SLOW_SYNC_SECONDS).then_some(("slow disk", note))
}

/// The trouble of a member that cannot dial peers which are known to run.
fn dial_failure(sighting: &Sighting, all: &[Sighting]) -> Option<(&'static str, String)> {
    let own = sighting.id()?;
    let page = &sighting.vitals()?.page;
    let has_answered = |id| {
        all.iter()
            .any(|peer| peer.id() == Some(id) && peer.vitals().is_some())
    };
    let is_running = |id| page.is_connected(own, id) || has_answered(id);

    let members = all
        .iter()
        .filter_map(Sighting::vitals)
        .flat_map(|vitals| &vitals.members);
    let failing = members.filter(|peer| page.cannot_dial(peer.id) && is_running(peer.id));
    let peers: IndexSet<_> = failing
        .map(|peer| printable(peer.name.as_bytes()))
        .collect();
    if peers.is_empty() {
        return None;
    }

    let peers = Vec::from_iter(peers).join(", ");
    let note = format!(
        "{}: it cannot dial {peers}; {DIAL_FAILURE_HINT}",
        name(sighting)
    );
    Some(("cannot dial", note))
}

fn aligned(rows: &[Cells]) -> String {
    let widest = |column: usize| {
        rows.iter()
            .map(|row| row[column].width())
            .fold(0, usize::max)
    };
    let mut widths = Vec::from_iter((1..HEADERS.len()).map(|it| widest(it).min(MAX_CELL_COLUMNS)));
    let taken: usize = widths.iter().map(|width| width + GAP.len()).sum();
    widths.insert(0, widest(0).min(MAX_COLUMNS - taken));
    let lines = rows.iter().map(|row| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, &width)| fitted(cell, width));
        Vec::from_iter(cells).join(GAP).trim_end().to_owned() + "\n"
    });
    lines.collect()
}

/// Pads a text or cuts out its middle. Members' names tend to differ at one of their ends.
fn fitted(text: &str, columns: usize) -> String {
    let mut text = text.to_owned();
    if text.width() > columns {
        let head = start_of(&text, columns / 2);
        let tails = text.char_indices().rev().map(|(at, _)| &text[at..]);
        let tail = tails
            .take_while(|it| head.width() + it.width() < columns)
            .last();
        text = format!("{head}…{}", tail.unwrap_or_default());
    }
    let padding = " ".repeat(columns.saturating_sub(text.width()));
    text + &padding
}

/// Breaks lines at spaces, or within a word that fills a line.
fn wrapped(mut rest: &str) -> String {
    let mut lines = Vec::new();
    while !rest.is_empty() {
        let mut line = start_of(rest, MAX_COLUMNS - GAP.len());
        if line != rest {
            line = line.rsplit_once(' ').map_or(line, |(words, _)| words);
        }
        lines.push(line);
        rest = rest[line.len()..].trim_start();
    }
    lines.join(&format!("\n{GAP}")) + "\n"
}

/// The longest start of `text` that fits.
fn start_of(text: &str, columns: usize) -> &str {
    let starts = text
        .char_indices()
        .map(|(at, it)| &text[..at + it.len_utf8()]);
    starts
        .take_while(|it| it.width() <= columns)
        .last()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cli::client::error::CallError;
    use crate::cli::client::metrics_page::MetricsPage;
    use crate::logging::is_control_or_direction;
    use crate::proto::client::etcdserverpb::{Member, ResponseHeader, StatusResponse};

    fn sighting(id: u64, name: &str, reading: Reading) -> Sighting {
        let name = name.to_owned();
        Sighting {
            endpoint: String::new(),
            member: Some(Member {
                id,
                name,
                ..Member::default()
            }),
            reading,
        }
    }

    /// Member 1 is the leader.
    fn answering(
        member_id: u64,
        name: &str,
        server: &str,
        index: u64,
        errors: &[&str],
    ) -> Sighting {
        let status = StatusResponse {
            header: Some(ResponseHeader {
                member_id,
                ..ResponseHeader::default()
            }),
            leader: 1,
            raft_index: index,
            raft_applied_index: index,
            errors: errors.iter().map(ToString::to_string).collect(),
            ..StatusResponse::default()
        };
        let vitals = Vitals {
            status,
            server: server.to_owned(),
            used_bytes: 1_200_000,
            limit_bytes: Some(2 << 30),
            members: Vec::new(),
            page: MetricsPage::default(),
        };
        sighting(member_id, name, Reading::Answered(vitals))
    }

    #[test]
    fn each_member_has_one_row_and_each_trouble_one_note() {
        let alarm = "memberID:1 alarm:NOSPACE ";
        let sightings = [
            answering(1, "a", "etcd 3.7.4", 50, &[alarm, alarm]),
            answering(1, "a", "etcd 3.7.4", 51, &[alarm]),
            answering(
                2,
                "東京",
                "stele 0.2.0",
                9,
                &[alarm, "this member is damaged"],
            ),
            sighting(3, "c\x1b[J", Reading::Failed(CallError::other("timeout"))),
            sighting(4, "", Reading::NotStarted),
        ];
        let expected = "\
NAME       ID  ROLE      SERVER       LAG  SPACE             TROUBLE
a          1   leader    etcd 3.7.4   1    1.2 MB of 2.1 GB  no space
東京       2   follower  stele 0.2.0  42   1.2 MB of 2.1 GB  no space
                                                             damaged
c\\x1b[J    3   -         -            -    -                 no status
(no name)  4   -         -            -    -                 not started

The alarm NOSPACE is raised: puts fail. See `stele top`, and the manual's runbooks.md.
東京: this member is damaged
c\\x1b[J: timeout
(no name): it was added, but has not joined yet
";
        assert_eq!(render(&sightings), expected);
        assert_eq!(lag(sightings[2].vitals().unwrap(), &sightings[2..]), None);
    }

    #[test]
    fn a_failed_dial_is_a_trouble_only_if_the_peer_runs() {
        let silent = |id, name| sighting(id, name, Reading::NotStarted);
        let mut sightings = [
            answering(1, "a", "stele", 1, &[]),
            answering(2, "answers", "etcd", 1, &[]),
            silent(3, "calls"),
            silent(4, "is down"),
        ];
        let members = sightings
            .iter()
            .filter_map(|sighting| sighting.member.clone())
            .collect();
        let Reading::Answered(vitals) = &mut sightings[0].reading else {
            unreachable!()
        };
        vitals.members = members;
        let lines = [
            r#"stele_peer_dial_failing{To="2"} 1"#,
            r#"stele_peer_dial_failing{To="3"} 1"#,
            r#"stele_peer_dial_failing{To="4"} 1"#,
            r#"etcd_network_active_peers{Local="1",Remote="3"} 1"#,
        ];
        vitals.page = MetricsPage(lines.join("\n"));

        let table = render(&sightings);
        assert!(
            table.contains("a: it cannot dial answers, calls;"),
            "{table}"
        );
    }

    #[test]
    fn a_slow_disk_is_a_trouble() {
        for (seconds, is_slow) in [("0.004", false), ("0.2013", true)] {
            let mut sighting = answering(1, "a", "stele", 1, &[]);
            let Reading::Answered(vitals) = &mut sighting.reading else {
                unreachable!()
            };
            vitals.page = MetricsPage(format!("stele_disk_sync_seconds {seconds}"));

            let table = render(&[sighting]);
            assert_eq!(table.contains("slow disk"), is_slow, "{table}");
            assert_eq!(table.contains("a: a sync takes 0.2 s"), is_slow, "{table}");
        }
    }

    #[test]
    fn a_long_name_keeps_both_ends() {
        assert_eq!(fitted("control-plane-12", 9), "cont…e-12");
        assert_eq!(fitted("東京東京東京", 8), "東京…京 ");
    }

    proptest! {
        #[test]
        fn any_text_gives_narrow_and_plain_lines(
            text in "[a 東é\u{301}]{0,300}|(?s:.{0,60})",
            index: u64,
        ) {
            let table = render(&[
                answering(1, &text, &text, index, &[&text]),
                answering(u64::MAX, &text, &text, 0, &[]),
                sighting(3, &text, Reading::NotStarted),
            ]);
            for line in table.split('\n') {
                prop_assert!(line.width() <= MAX_COLUMNS, "{}", line);
                prop_assert!(!line.contains(is_control_or_direction), "{}", line);
            }
        }
    }
}
