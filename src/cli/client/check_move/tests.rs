//! Tests the verdict on each kind of fact. `tests/formats/admission.rs` runs the whole command.

use super::facts::*;
use super::local::redirect_config_file;
use super::verdict::{Grade, judge};

const GB: u64 = 1_000_000_000;

fn accepted(notices: &[&str], quota_bytes: u64) -> OptionFacts {
    OptionFacts::Accepted {
        notices: notices.iter().map(ToString::to_string).collect(),
        quota_bytes,
    }
}

/// Two healthy members, both on this machine.
fn healthy() -> MoveFacts {
    let member = |id| MemberFacts {
        id,
        name: format!("m{id}"),
        peer_urls: Vec::new(),
        is_missing_voter: false,
        release: Ok("3.6.14".to_owned()),
        hash: Ok(7),
        quota_bytes: Ok(2 * GB),
        v2_api: Ok(V2Api::Off),
        has_open_member_list: false,
    };
    let local = |id| LocalFacts {
        name: format!("m{id}"),
        options: accepted(&[], 2 * GB),
        peers: Ok(Vec::new()),
        disk: Ok(DiskFacts {
            free_bytes: 3 * GB,
            database_bytes: GB,
        }),
    };
    let trial = TrialImport {
        revision: 9,
        compacted_revision: -1,
        hash: 7,
        counted_bytes: GB,
        file_bytes: GB,
    };
    let cluster = ClusterFacts {
        id: 1,
        members: vec![member(1), member(2)],
        alarms: Ok(Vec::new()),
        trial: Ok(trial),
    };
    let local = Ok(vec![local(1), local(2)]);
    MoveFacts { cluster, local }
}

fn member(facts: &mut MoveFacts) -> &mut MemberFacts {
    &mut facts.cluster.members[0]
}

fn fault(facts: &mut MoveFacts, fault: PeerFault) {
    local(facts).peers = Ok(vec![fault]);
}

fn failed_dial(is_certain: bool) -> PeerFault {
    PeerFault::Dial {
        url: "https://m2".to_owned(),
        cause: "odd".to_owned(),
        is_certain,
    }
}

fn local(facts: &mut MoveFacts) -> &mut LocalFacts {
    &mut facts.local.as_mut().unwrap()[0]
}

fn release(facts: &mut MoveFacts, text: &str) {
    member(facts).release = Ok(text.to_owned());
}

fn free(facts: &mut MoveFacts, bytes: u64) {
    local(facts).disk.as_mut().unwrap().free_bytes = bytes;
}

fn unknown<T>() -> Result<T, String> {
    Err("no answer".to_owned())
}

/// A change to [`healthy`], the lines that then do not pass, and words in the first of them.
type VerdictCase = (fn(&mut MoveFacts), &'static str, &'static str);

#[rustfmt::skip]
const CASES: &[VerdictCase] = &[
    (|_| {}, "", ""),
    (|it| release(it, "3.4.23"), "Fail release", "stop etcd on all members"),
    (|it| release(it, "3.5.16"), "Warn release", "prev_kv or lease. Avoid"),
    (|it| release(it, "3.7.0"), "Warn release", "NOSPACE alarm. Avoid"),
    (|it| release(it, crate::node::SERVER_VERSION), "", ""),
    (|it| release(it, "nightly"), "Warn release", "not a known release"),
    (|it| { release(it, "3.4.23"); it.cluster.members.truncate(1); }, "Warn release", "in place"),
    (|it| member(it).release = unknown(), "Warn release", "not checked for m1: no answer"),
    (|it| member(it).hash = Ok(8), "Fail hash", "replace the damaged member"),
    (|it| it.cluster.trial.as_mut().unwrap().hash = 8, "Fail hash", "Stay with etcd"),
    (|it| member(it).hash = unknown(), "Warn hash", "not checked for m1"),
    (|it| it.cluster.trial = Err(TrialFault::Refused("odd".into())), "Fail hash, Warn quota", "odd"),
    (|it| it.cluster.trial = Err(TrialFault::NotTried("denied".into())), "Warn hash, Warn quota", "denied"),
    (|it| it.cluster.alarms = Ok(vec!["NOSPACE".into(); 2]), "Fail alarms", "raise the quota"),
    (|it| it.cluster.alarms = Ok(vec!["CORRUPT".into()]), "Fail alarms", "damaged member"),
    (|it| it.cluster.alarms = unknown(), "Warn alarms", "alarm list"),
    (|it| member(it).quota_bytes = Ok(GB), "Fail quota", "1.0 GB of 1.0 GB"),
    (|it| member(it).quota_bytes = Ok(GB + GB / 10), "Warn quota", "1.0 GB of 1.1 GB"),
    (|it| member(it).quota_bytes = Ok(u64::MAX), "", ""),
    (|it| member(it).quota_bytes = unknown(), "Warn quota", "not checked for m1"),
    (|it| local(it).options = accepted(&[], GB / 2), "Fail quota", "of 500 MB"),
    (|it| member(it).v2_api = Ok(V2Api::WithKeys), "Fail v2 API", "has keys on m1"),
    (|it| member(it).v2_api = Ok(V2Api::WithoutKeys), "Warn v2 API", "no client needs it"),
    (|it| member(it).v2_api = unknown(), "Warn v2 API", "etcdctl ls"),
    (|it| member(it).has_open_member_list = true, "Warn clients", "MemberList"),
    (|it| local(it).options = OptionFacts::Refused("--odd".into()), "Fail options", "m1: --odd"),
    (|it| local(it).options = OptionFacts::Unknown("denied".into()), "Warn options", "denied"),
    (|it| local(it).options = accepted(&["--old"], 2 * GB), "Warn options", "--old"),
    (|it| it.local.as_mut().unwrap().truncate(1), "Warn options, Warn peers, Warn disk", "not checked for m2."),
    (|it| it.local = unknown(), "Warn options, Warn peers, Warn disk", "after `--`"),
    (|it| fault(it, PeerFault::OwnCertificate("odd".into())), "Fail peers", "certificate: odd"),
    (|it| { fault(it, PeerFault::OwnCertificate("odd".into())); it.cluster.members.truncate(1); }, "Warn peers", "Replace it"),
    (|it| member(it).is_missing_voter = true, "Fail peers", "the voter m1 does not answer"),
    (|it| fault(it, PeerFault::OwnIssuerUnknown), "Warn peers", "every other member"),
    (|it| fault(it, failed_dial(true)), "Fail peers", "m1 cannot dial https://m2: odd"),
    (|it| fault(it, failed_dial(false)), "Warn peers", "while the peer runs"),
    (|it| local(it).peers = unknown(), "Warn peers", "not checked for m1"),
    (|it| free(it, 2 * GB), "Warn disk", "m1 has 2.0 GB free"),
    (|it| free(it, GB), "Fail disk", "needs up to 2.1 GB"),
    (|it| local(it).disk = unknown(), "Warn disk", "twice the size"),
];

#[test]
fn each_fact_has_its_verdict() {
    for (change, expected, words) in CASES {
        let mut facts = healthy();
        change(&mut facts);
        let mut lines = judge(&facts);
        assert_eq!(
            lines.chunk_by(|a, b| a.topic == b.topic).count(),
            9 + usize::from(expected.contains("clients")),
            "{lines:?}"
        );
        let reminder = lines.pop().unwrap().to_string();
        assert!(reminder.starts_with("warn") && reminder.contains("member/snap/db"));
        lines.retain(|line| line.grade != Grade::Pass);
        let found = lines
            .iter()
            .map(|line| format!("{:?} {}", line.grade, line.topic));
        assert_eq!(Vec::from_iter(found).join(", "), *expected, "{lines:?}");
        let first = lines.first().map(ToString::to_string).unwrap_or_default();
        assert!(first.contains(words), "{words:?} is not in {first:?}");
    }
}

#[test]
fn the_configuration_file_is_found_in_each_spelling() {
    let mut flags = [
        "-config-file",
        "a",
        "--name",
        "config-file",
        "--config-file=b",
    ]
    .map(String::from);
    let mut variables = [("ETCD_CONFIG_FILE", "c"), ("ETCD_NAME", "d")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    redirect_config_file(&mut flags, &mut variables, |path| format!("/root/{path}"));
    let expected = "-config-file /root/a --name config-file --config-file=/root/b";
    assert_eq!(flags.join(" "), expected);
    assert_eq!(variables.map(|(_, value)| value), ["/root/c", "d"]);
}
