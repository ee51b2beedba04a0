//! Versions, serial numbers and validity periods.

use super::Place::Leaf;
use super::{EVERYWHERE, PRESENTED, at};
use crate::certificates::case::Case;
use crate::certificates::der::{GENERALIZED_TIME, UTC_TIME, field, value};
use crate::certificates::draft::Draft;

pub fn all() -> Vec<Case> {
    [versions(), serials(), periods()].concat()
}

#[rustfmt::skip]
fn versions() -> Vec<Case> {
    let bare = |version| move |draft: Draft| Draft { version, ..draft.without_extensions() };
    [
        at(EVERYWHERE, "version 1", bare(1)),
        at(PRESENTED, "version 2", bare(2)),
        at(EVERYWHERE, "no extensions", bare(3)),
        at(PRESENTED, "version 4", |draft| Draft { version: 4, ..draft }),
        at(PRESENTED, "version 1 with extensions", |draft| Draft { version: 1, ..draft }),
        at(PRESENTED, "unique id", |draft| Draft { unique_id: field(2, [0, 7]), ..draft }),
    ]
    .concat()
}

fn serials() -> Vec<Case> {
    let mut cases = Vec::new();
    for (places, name, serial) in [
        (EVERYWHERE, "serial 0", vec![0]),
        (PRESENTED, "serial of 20 bytes", vec![0x7a; 20]),
        (PRESENTED, "serial of 21 bytes", vec![0x7a; 21]),
        (EVERYWHERE, "serial of 32 bytes", vec![0x7a; 32]),
        (PRESENTED, "negative serial", vec![0x80, 1]),
        (PRESENTED, "padded serial", vec![0, 1]),
        (PRESENTED, "empty serial", vec![]),
    ] {
        let change = |draft| Draft {
            serial: serial.clone(),
            ..draft
        };
        let old = |draft: Draft| Draft {
            version: 1,
            ..change(draft.without_extensions())
        };
        cases.extend(at(places, name, change));
        cases.extend(at(&[Leaf], &format!("{name}, version 1"), old));
    }
    cases
}

#[rustfmt::skip]
fn periods() -> Vec<Case> {
    let from = |tag, text| move |draft| Draft { not_before: value(tag, text), ..draft };
    let until = |tag, text| move |draft| Draft { not_after: value(tag, text), ..draft };
    [
        at(EVERYWHERE, "expired", until(UTC_TIME, "210101000000Z")),
        at(EVERYWHERE, "not yet valid", from(GENERALIZED_TIME, "21100101000000Z")),
        at(EVERYWHERE, "valid until 9999", until(GENERALIZED_TIME, "99991231235959Z")),
        at(EVERYWHERE, "valid since 1960", from(UTC_TIME, "600101000000Z")),
        at(EVERYWHERE, "date with a time zone", from(UTC_TIME, "200101000000+0100")),
        at(&[Leaf], "valid since 1970", from(UTC_TIME, "700101000000Z")),
        at(&[Leaf], "valid since the year 1", from(GENERALIZED_TIME, "00010101000000Z")),
        at(&[Leaf], "expired in 1950", until(UTC_TIME, "500101000000Z")),
        at(&[Leaf], "date without seconds", from(UTC_TIME, "2001010000Z")),
        at(&[Leaf], "date with a fraction", from(GENERALIZED_TIME, "20200101000000.5Z")),
        at(&[Leaf], "30 February", from(UTC_TIME, "200230000000Z")),
    ]
    .concat()
}
