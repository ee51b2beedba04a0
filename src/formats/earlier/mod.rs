//! Reads what earlier releases have stored. Every later release must read all of it.
//!
//! The server writes data format 3, etcd's entry format and archive format 1. An old format has no
//! writer, and stored bytes pin it. The `.tar.gz` samples are in `tests/formats/archives`, and the
//! other samples in `tests/data`.
//!
//! | format | reader | sample | test |
//! |---|---|---|---|
//! | the first entry format | [`first_format`] | `first-format.tsv` | `entries`: `every_command_is_read_from_the_first_format` |
//! | the raft log of data formats 1 and 2 | [`raft_engine`] | `raft-engine/` | `consensus::log`: `an_interrupted_conversion_is_repeated_or_finished` |
//! | the layout of data formats 1 and 2 | `storage::data_dir::upgrade` | `format-1.tar.gz`, `format-2.tar.gz`, and each as a cluster | `tests/formats`: `a_server_has_everything_and_can_write`, `raft_decides_the_ends_of_the_logs` |
//! | format 1's large values, in blob files of `current` | `storage::options` | `format-1.tar.gz` | `tests/formats`: `defragmenting_frees_the_blob_files_of_format_1` |
//! | data format 3, as first written | today's | `format-3.tar.gz` | `tests/formats`: `a_server_has_everything_and_can_write` |
//! | archive format 1, with the fields that older runs lack | `archive::format`, `archive::reading::lines` | `archive-1.tar.gz` | `tests/archive`: `an_archive_of_format_1_restores` |
//!
//! Four smaller differences have no sample file. Their tests prepare the old state themselves.
//!
//! | difference | reader | test |
//! |---|---|---|
//! | a store's files without a checksum of the whole file | `storage::generation::soundness` | `a_file_without_a_checksum_is_verified_by_its_parts` |
//! | a history index without sub-revisions | `mvcc::indexes::history_sizes` | `an_index_of_release_0_6_costs_two_look_ups_for_each_change_of_a_transaction` |
//! | saved counts without byte sizes | `mvcc::indexes::counts` | `saved_counts_that_cannot_be_decoded_are_replaced` |
//! | the default data directory `NAME.stele` | `config` | `tests/process`: `the_default_directory_is_etcds_unless_the_earlier_default_has_data` |
//!
//! The readers in `state` stay there, because that layer may not import this one.
//!
//! A replayed entry must give the same rows as when it was first applied. So these rules stay too:
//! the machine's branches on `is_etcd_format`, the three `GrantRule`s, and `Versions::decide` with
//! the command sets below 5. Members also compare their hashes without the row of `--bump-revision`,
//! which older stores lack, and RocksDB is built with zstd for older files.

pub(crate) mod first_format;
pub(crate) mod raft_engine;
#[cfg(test)]
pub(crate) mod tests;
