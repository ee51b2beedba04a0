//! `--explore` and `--replay`, with shell scripts as the clients.

use std::fs;

use serde_json::{Value, json};

use super::Sandbox;
use crate::command_line::output_of;

/// Returns the report. The exit status must agree with it.
fn explore(sandbox: &Sandbox, options: &str, script: &str) -> Value {
    let mut dev = sandbox.dev(&format!("--port 0 -w json --explore {options} -- sh -ec"));
    let output = dev
        .arg(script)
        .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
        .output()
        .unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(report["passed"], output.status.success());
    sandbox.assert_empty();
    report
}

#[test]
fn a_bug_on_a_random_and_hostile_key_is_found_and_its_command_can_be_pasted() {
    let sandbox = Sandbox::new();
    let script = r#"key="/run-$$/it's *,\$(touch hacked)"
        "$STELE" put "$key" 0
        count() { "$STELE" get "$key" --print-value-only; }
        until "$STELE" put "$key" $(($(count) + 1)); do :; done
        test "$(count)" = 1 || exit 7"#;
    let report = explore(&sandbox, "--actions lose-reply --keep-going", script);
    let [bug, fixture] = &report["failures"].as_array().unwrap()[..] else {
        panic!("{report:#}");
    };
    assert!(
        bug["kind"] == "went-on" && bug["confirmed"] == true,
        "{report:#}"
    );
    assert_eq!(fixture["kind"], "gave-up");
    assert!(
        bug["story"]
            .as_str()
            .unwrap()
            .starts_with("The reply to the 2nd Put on /run-*/it%27s")
    );
    let line = format!(
        r#"stele() {{ "$STELE" "$@"; }}; {}"#,
        bug["replay"].as_str().unwrap()
    );
    let (code, text) = output_of(sandbox.command("bash").args(["-c", &line]));
    assert!(code == 7 && !sandbox.path("hacked").exists(), "{text}");
}

#[test]
fn a_late_lost_reply_is_tried_before_most_other_faults() {
    let script = r#"for key in a b c; do "$STELE" get /$key || true; done
        for number in 1 2 3; do "$STELE" put /job/$number done || test $number != 3 || exit 7; done"#;
    let report = explore(&Sandbox::new(), "--runs 5", script);
    let faults = &report["failures"][0]["faults"];
    assert_eq!(faults, "lose-reply:Put:/job/3:1", "{report:#}");
}

#[test]
fn a_pair_is_found_and_each_run_begins_with_the_loaded_keys() {
    let sandbox = Sandbox::new();
    fs::write(sandbox.path("keys"), "/fixture: 1").unwrap();
    let client = |puts| {
        format!(
            r#"test "$("$STELE" del /fixture)" = 1; put() {{ "$STELE" put /app/a 1; }}; {puts}"#
        )
    };
    let options = "--load keys --prefix /app/ --actions error";
    let report = explore(&sandbox, options, &client("put || put"));
    assert_eq!(
        report["failures"][0]["faults"],
        "error:Put:/app/a:1,error:Put:/app/a:2"
    );
    let report = explore(&sandbox, options, &client("put || put || put"));
    assert!(
        report["passed"] == true && report["runs"] == 2,
        "{report:#}"
    );
}

#[test]
fn a_search_that_proves_nothing_fails_with_its_reason() {
    let sandbox = Sandbox::new();
    for (options, script, kind) in [
        ("--runs 1", "false", "fails-without-faults"),
        ("--runs 1", "true", "never-connects"),
        ("--run-timeout 100ms", "sleep 600", "hangs-without-faults"),
        (
            "--runs 1",
            r#""$STELE" get a; mkdir once"#,
            "not-repeatable",
        ),
        ("--prefix /none", r#""$STELE" get a"#, "no-place"),
    ] {
        let report = explore(&sandbox, options, script);
        assert!(
            report["obstacle"]["kind"] == kind && report["passed"] == false,
            "{report:#}"
        );
    }
    let script = r#"echo >>runs; test "$(wc -l <runs)" -gt 2 || "$STELE" get a"#;
    let report = explore(&sandbox, "--runs 1", script);
    assert!(
        report["missed"][0] == "error:Range:*:1" && report["passed"] == false,
        "{report:#}"
    );
}

#[test]
fn a_key_that_changes_only_in_later_runs_is_still_hit() {
    let script = r#"echo >>runs; "$STELE" put "/at/$(($(wc -l <runs) / 3))" 1"#;
    let report = explore(&Sandbox::new(), "--actions error", script);
    assert_eq!(report["failures"][0]["faults"], "error:Put:/at/*:1");
}

#[test]
fn giving_up_can_be_allowed_but_a_double_count_still_fails() {
    let sandbox = Sandbox::new();
    let options = "--actions lose-reply --allow-give-up";
    let correct = r#"trap '"$STELE" del --prefix /a/' EXIT; "$STELE" del --prefix /a/
        "$STELE" put /a/leader ann --if-mod-revision 0"#;
    let report = explore(&sandbox, options, correct);
    assert_eq!(report["passed"], true, "{report:#}");
    assert_eq!(report["gave_up"][0]["faults"], "lose-reply:Txn:/a/leader:1");

    let wrong = r#"count() { "$STELE" get /a/n --print-value-only; }
        until "$STELE" put /a/n $(($(count) + 1)); do :; done
        test "$(count)" = 1"#;
    let report = explore(&sandbox, options, wrong);
    assert_eq!(report["passed"], false, "{report:#}");
    assert_eq!(report["failures"][0]["same_connection"], false);

    let careless = r#""$STELE" put /a/n job || true; "$STELE" get '' --prefix | grep job"#;
    let report = explore(&sandbox, "--actions error --allow-give-up", careless);
    assert_eq!(report["failures"][0]["faults"], "error:Put:/a/n:1");
}

#[test]
fn the_names_of_keys_do_not_decide_whether_a_client_gave_up() {
    let resigning = r#"resign() { printf 'value("/leader") = "me"\n\ndel /leader\n\n\n' | "$STELE" txn; }
        trap resign EXIT; "$STELE" put /leader me --if-mod-revision 0"#;
    let billing = r#""$STELE" get /price || { "$STELE" put /bill 0; exit 1; }"#;
    let registering = r#""$STELE" lease grant 60 || { "$STELE" put /app/service up; exit 1; }"#;
    let popping = r#"pop() { printf '\ndel %s\n\n\n' "$1" | "$STELE" txn; }
        pop /first || { pop /second; exit 1; }"#;
    let clearing = r#"wipe() { printf '\ndel /a/ --prefix\ndel /b/ --prefix\n\n\n' | "$STELE" txn; }
        trap wipe EXIT; wipe"#;
    for (script, prefix, has_given_up) in [
        (clearing, "", true),
        (resigning, "", true),
        (billing, "", false),
        (billing, " --prefix /price", true),
        (registering, "", false),
        (popping, "", false),
    ] {
        let options = format!("--actions error --allow-give-up{prefix}");
        let report = explore(&Sandbox::new(), &options, script);
        let list = if has_given_up { "gave_up" } else { "failures" };
        assert!(report[list][0].is_object(), "{script}: {report:#}");
        assert_eq!(report["passed"], has_given_up, "{script}: {report:#}");
    }
}

#[test]
fn a_prefix_selects_a_transaction_by_any_key_that_it_writes() {
    let billing = r#"printf '\nput /audit x\nput /app/bill 0\n\n\n' | "$STELE" txn"#;
    let report = explore(&Sandbox::new(), "--actions error --prefix /app", billing);
    assert_eq!(report["failures"][0]["faults"], "error:Txn:/audit:1");

    let careless = format!(r#""$STELE" get /app/price || {{ {billing}; exit 1; }}"#);
    let options = "--actions error --prefix /app --allow-give-up";
    let report = explore(&Sandbox::new(), options, &careless);
    assert_eq!(report["failures"][0]["faults"], "error:Range:/app/price:1");
}

#[test]
fn a_put_in_the_failure_branch_is_not_giving_up() {
    for (on_failure, has_given_up) in [("get /n", true), ("put /n wrong", false)] {
        let script = format!(
            r#""$STELE" put /n 0
            printf 'mod("/n") = "2"\n\nput /n 1\n\n{on_failure}\n\n' | "$STELE" txn | grep SUCCESS"#
        );
        let options = "--actions conflict --allow-give-up";
        let report = explore(&Sandbox::new(), options, &script);
        let list = if has_given_up { "gave_up" } else { "failures" };
        assert_eq!(report[list][0]["faults"], "conflict:Txn:/n:1", "{report:#}");
    }
}

#[test]
fn a_write_in_the_failure_branch_can_lose_its_reply() {
    for write in ["put /n 1", "del /n"] {
        let script = format!(r#"printf 'mod("/n") = "9"\n\n\n{write}\n\n' | "$STELE" txn"#);
        let report = explore(&Sandbox::new(), "--actions lose-reply", &script);
        assert_eq!(report["failures"][0]["faults"], "lose-reply:Txn:/n:1");
    }
}

#[test]
fn a_passing_search_remarks_on_blind_puts_and_on_pages_without_a_revision() {
    let script = r#"s() { "$STELE" "$@"; }
        s put /a/1 x; s put /a/2 x; s put /b/1 x; s put /b/2 x
        s get /t/1; s del --prefix /t/; s put /t/1 x
        s get /b/1 /c --limit 1; s get / /c
        s get /blind; s del --prefix /other; s put /blind 1
        s get /guarded; s put /guarded 1 --if-mod-revision 0; s put /guarded 2
        s get /a/ /a0 --limit 1; s get /a/2 /a0 --limit 1
        s get /b/ /b0 --limit 1; s get /b/ /b0 --limit 1; s get /b/2 /b0 --limit 1 --rev 5"#;
    let report = explore(&Sandbox::new(), "--actions delay --runs 1", script);
    let expected = json!([
        {"kind": "put-without-compare", "key": "/blind"},
        {"kind": "page-without-revision", "key": "/a/"},
    ]);
    assert_eq!(report["remarks"], expected, "{report:#}");
    assert_eq!(report["passed"], true);
}
