//! Counts what code reads, so that tests can check its cost without timing it.
//!
//! The counts cover all stores that the calling thread has opened.

use rocksdb::Options;
use rocksdb::statistics::Ticker;

thread_local! {
    /// Copies of these options share their counters.
    static COUNTING: Options = {
        let mut options = Options::default();
        options.enable_statistics();
        options
    };
}

/// Default options, with which a database reports to this thread's counters.
pub(in crate::state::storage) fn counting_options() -> Options {
    COUNTING.with(Options::clone)
}

/// Runs `work` and counts its look-ups, seeks, steps and skipped rows. An iterator's steps and
/// skipped rows are counted when it is dropped.
pub(crate) fn rows_touched(work: impl FnOnce()) -> u64 {
    let tickers = [
        Ticker::NumberKeysRead,
        Ticker::NumberMultigetKeysRead,
        Ticker::NumberDbSeek,
        Ticker::NumberDbNext,
        Ticker::NumberIterSkip,
    ];
    growth(&tickers, work)
}

/// Runs `work` and counts the bytes that it reads from table files.
pub(crate) fn bytes_read(work: impl FnOnce()) -> u64 {
    let tickers = [Ticker::LastLevelReadBytes, Ticker::NonLastLevelReadBytes];
    growth(&tickers, work)
}

fn growth(tickers: &[Ticker], work: impl FnOnce()) -> u64 {
    let count = |ticker: &Ticker| COUNTING.with(|options| options.get_ticker_count(*ticker));
    let before: u64 = tickers.iter().map(count).sum();
    work();
    tickers.iter().map(count).sum::<u64>() - before
}
