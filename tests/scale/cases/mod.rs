//! The list of all cases.
//!
//! Most cases are a function of a size. It prepares its data, starts a [`Meter`](crate::meter::Meter),
//! sends its requests, checks the answers, and returns the cost. The comment of each function says
//! what the size counts.

mod deletions;
mod leases;
mod loads;
mod maintenance;
mod orders;
mod reads;
mod txns;
mod watches;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;

use crate::members::Members;
use crate::meter::Cost;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Short,
    Full,
}

pub struct Case {
    pub name: &'static str,
    /// The full form includes the short form's cases.
    pub form: Form,
    pub check: Check,
}

pub enum Check {
    /// Runs at the usual size and at ten times that.
    Growth { usual: usize, run: SizedCheck },
    /// Judges itself, and returns a note for the table.
    Once(fn(&Members) -> LocalBoxFuture<'_, Result<String>>),
}

pub type SizedCheck = fn(&Members, usize) -> LocalBoxFuture<'_, Result<Cost>>;

macro_rules! case {
    ($form:ident, $file:ident::$function:ident, $usual:literal) => {
        Case {
            name: concat!(stringify!($file), "::", stringify!($function)),
            form: Form::$form,
            check: Check::Growth {
                usual: $usual,
                run: |members, size| Box::pin($file::$function(members, size)),
            },
        }
    };
    ($form:ident, $file:ident::$function:ident) => {
        Case {
            name: concat!(stringify!($file), "::", stringify!($function)),
            form: Form::$form,
            check: Check::Once(|members| Box::pin($file::$function(members))),
        }
    };
}

/// `orders` relies on the store's first revisions, so it comes before `txns`, which changes them.
/// The short form ends with writing transactions, which its only restart applies again.
pub const CASES: &[Case] = &[
    case!(Full, reads::list_of_large_values, 40),
    case!(Full, reads::list_of_small_values, 16_000),
    case!(Full, reads::pages, 16_000),
    case!(Full, reads::stream_of_large_values, 40),
    case!(Short, reads::stream_of_small_values, 16_000),
    case!(Short, reads::counts, 16_000),
    case!(Short, reads::range_compares, 16_000),
    case!(Full, reads::compares_of_large_values, 40),
    case!(Full, reads::old_revision, 5_000),
    case!(Full, orders::limit_1, 16_000),
    case!(Full, orders::limit_1_of_large_values, 40),
    case!(Short, orders::limit_1_in_a_txn, 40),
    case!(Short, orders::limit_1_beside_a_slow_reader, 40),
    case!(Short, orders::large_values_by_value, 40),
    case!(Full, orders::small_values_by_value, 16_000),
    case!(Full, orders::descending_page),
    case!(Short, watches::catching_up_on_one_stream, 300),
    case!(Full, watches::synced_watchers_of_a_deletion, 30),
    case!(Short, watches::deletion_then_compaction, 20_000),
    case!(Full, watches::revocation_then_compaction, 20_000),
    case!(Short, watches::unrelated_prev_kv, 30),
    case!(Short, watches::prev_kv_in_fragments, 30),
    case!(Full, watches::prev_kv_in_one_response, 30),
    case!(Full, deletions::prev_kv, 30),
    case!(Full, deletions::prev_kv_in_a_txn, 30),
    case!(Full, deletions::prev_kv_of_small_values, 16_000),
    case!(Short, deletions::small_ranges_after_a_large_one, 1_600),
    case!(Short, deletions::same_range_again_and_again, 500),
    case!(Full, deletions::same_large_range_again_and_again, 2_000),
    case!(Full, deletions::long_keys, 200),
    case!(Full, leases::list_of_leases, 1_000),
    case!(Full, leases::keys_of_a_lease, 10_000),
    case!(Full, maintenance::compaction, 10_000),
    case!(Full, maintenance::snapshot_hash_and_defragment),
    case!(Short, txns::invalid_operations, 100_000),
    case!(Full, txns::many_puts, 2_500),
    case!(Full, txns::puts_with_prev_kv, 30),
    case!(Short, txns::puts_with_ignore_value, 30),
    case!(Full, txns::small_puts_with_ignore_value, 5_000),
    case!(Full, txns::lists_by_a_reader, 10),
    case!(Short, txns::nested_lists_by_a_reader, 10),
    case!(Full, txns::nested_large_list_by_a_reader, 30),
    case!(Short, txns::put_and_one_large_list, 30),
    case!(Short, txns::put_and_lists_of_small_values, 10),
    case!(Short, txns::put_and_lists_of_large_values, 10),
    case!(Full, loads::prev_kv_watchers_under_load),
    case!(Full, loads::saturation),
];
