//! Validation cases that the scripts in `tests/scripts/txn` do not cover.

use prost::Message as _;

use super::*;
use crate::api::rpc::quota::txn_cost;
use crate::state::machine::{Body, Command};

fn put(key: &'static str) -> Op {
    Op::RequestPut(PutRequest {
        key: key.into(),
        value: "v".into(),
        ..PutRequest::default()
    })
}

fn del(key: &'static str, range_end: &'static str) -> Op {
    Op::RequestDeleteRange(DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: false,
    })
}

fn request(success: &[Op], failure: &[Op]) -> TxnRequest {
    let op = |op| RequestOp { request: Some(op) };
    TxnRequest {
        compare: Vec::new(),
        success: success.iter().cloned().map(op).collect(),
        failure: failure.iter().cloned().map(op).collect(),
    }
}

fn nested(success: &[Op], failure: &[Op]) -> Op {
    Op::RequestTxn(request(success, failure))
}

/// Checks `ops` both as a success and as a failure branch.
#[track_caller]
fn check(ops: &[Op], is_duplicate: bool) {
    let expected = is_duplicate.then_some(status::DUPLICATE_KEY);
    assert_eq!(txn(&request(ops, &[]), 128).err(), expected, "{ops:?}");
    assert_eq!(txn(&request(&[], ops), 128).err(), expected, "{ops:?}");
}

/// TXN-23, TXN-24.
#[test]
fn deletes_count_at_any_depth_unless_they_are_open() {
    let deep = nested(&[nested(&[], &[del("a", "")])], &[]);
    check(&[put("a"), deep.clone()], true);
    check(&[deep, nested(&[], &[put("a")])], true);
    check(&[nested(&[put("a")], &[del("a", "b")])], false);
    check(&[put("a"), del("\0", "\0")], false);
    check(&[put("\0"), del("\0", "")], true);
}

#[test]
fn ranges_of_deletes_join() {
    let ranges = [("m", "p"), ("a", "c"), ("b", "n"), ("x", ""), ("z", "y")];
    let deletes = ranges.map(|(key, range_end)| del(key, range_end));
    for key in ["A", "a", "c", "o", "p", "w", "x", "x\0", "y", "z"] {
        let is_deleted = ["a", "c", "o", "x"].contains(&key);
        check(&[&deletes[..], &[put(key)]].concat(), is_deleted);
        check(&[nested(&deletes, &[]), put(key)], is_deleted);
        // Test with fewer puts than deleted ranges, and with more.
        for puts in [&[put(key)][..], &[key, "0", "1"].map(put)] {
            check(&[nested(&deletes, &[]), nested(puts, &[])], is_deleted);
        }
    }
}

/// TXN-28, up to the depth that prost decodes.
#[test]
fn nesting_ends_before_the_decoder_gives_up() {
    let nest = |op, _| nested(&[op], &[]);
    let of_depth = |depth| request(&[(1..depth).fold(put("k"), nest)], &[]);
    let (deepest, too_deep) = (of_depth(MAX_TXN_DEPTH), of_depth(MAX_TXN_DEPTH + 1));
    assert_eq!(txn(&deepest, 128), Ok(()));
    assert_eq!(txn(&too_deep, 128), Err(status::TOO_MANY_OPS));
    let body = Some(Body::Txn(deepest));
    let command = Command { header: None, body };
    assert_eq!(Command::decode(&*command.encode_to_vec()), Ok(command));
}

/// MNT-13. The cost must be defined for invalid transactions too, as the quota is checked first.
#[test]
fn a_txn_costs_its_more_expensive_branch() {
    let inner = nested(&[put("a")], &[put("abc"), put("abc")]);
    let mut outer = request(&[put("a"), inner], &[put("abcdefg")]);
    outer.success.push(RequestOp::default());
    assert_eq!(txn_cost(&outer), (256 + 2) + 2 * (256 + 4));
    assert_eq!(txn_cost(&TxnRequest::default()), 0);
}
