//! RocksDB's settings, and why each differs from the default.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, InfoLogger, LogLevel,
    LruCacheOptions, Options, WriteBufferManager,
};
use rustix::process::{Resource, getrlimit};
use tokio::sync::Notify;

use super::Column;
use super::disk::SpaceReserve;
use super::generation::flush_gate::FlushGate;
use crate::limits::threads;

/// The columns with most of the bytes. Their files often reach the last level without a rewrite.
pub(super) const LARGE: [Column; 3] = [Column::Log, Column::Values, Column::Current];

/// The engine's resources. The engine uses `block_cache_bytes` of memory, another 50% of that for
/// the key cache, 40% for large values, and some tens of MB for table readers and compactions.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The budget for blocks, indexes, filters and memtables.
    pub block_cache_bytes: usize,
    /// The limit on the total size of all memtables, capped at half of the block cache. All columns
    /// are flushed together when the total approaches the limit.
    pub memtable_bytes: usize,
    /// Threads for flushes and compactions.
    pub background_jobs: usize,
    /// Values of at least this length are stored once, in `Values`. Smaller ones are copied into
    /// both `Current` and `Log`, because that is cheaper than an extra look-up.
    pub large_value_bytes: usize,
    /// For repeatable simulations: files change only on an explicit flush or compaction. The
    /// memtables must have room for all writes between two flushes, or RocksDB flushes them at an
    /// unpredictable time.
    pub is_stepped: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            block_cache_bytes: 128 << 20,
            memtable_bytes: 64 << 20,
            // Two threads let a flush run during a compaction. More than four would take cores
            // from the clients of a small machine.
            background_jobs: threads::cores().clamp(2, 4),
            large_value_bytes: 1 << 10,
            is_stepped: false,
        }
    }
}

impl Settings {
    /// In tests the cache holds only a few keys, so that cache misses are exercised.
    pub(super) fn key_cache_bytes(&self) -> usize {
        self.block_cache_bytes / if cfg!(test) { 2048 } else { 2 }
    }

    pub(super) fn memtable_limit_bytes(&self) -> usize {
        self.memtable_bytes.min(self.block_cache_bytes / 2)
    }

    /// A memtable is charged for whole blocks. With RocksDB's size, the first block of each column
    /// would nearly fill a small budget, and almost every write would cause a flush.
    fn arena_block_bytes(&self) -> usize {
        (self.memtable_limit_bytes() / 64).clamp(MIN_ARENA_BLOCK_BYTES, MAX_ARENA_BLOCK_BYTES)
    }
}

/// The range of a memtable's unit of allocation. The maximum is RocksDB's default.
const MIN_ARENA_BLOCK_BYTES: usize = 32 << 10;
const MAX_ARENA_BLOCK_BYTES: usize = 1 << 20;

/// What a flush writes besides its rows, including the manifest.
pub(super) const FLUSH_OVERHEAD_BYTES: u64 = 1 << 20;

/// The caches and settings that all RocksDB instances share, so that installing a raft snapshot
/// needs no extra memory.
pub(super) struct Memory {
    pub(super) settings: Settings,
    /// The number of file descriptors that the store may use: a quarter of the process's limit. The
    /// network listeners keep that many descriptors free for the store.
    pub(super) descriptors: u64,
    cache: Cache,
    /// Large values have their own cache, or reading them would soon evict all blocks.
    value_cache: Cache,
    write_buffers: WriteBufferManager,
    /// Bytes written since the last completed call of `Engine::flush`.
    pub(super) buffered_bytes: Arc<AtomicU64>,
    pub(super) reserve: Arc<SpaceReserve>,
    pub(super) flush_gate: Arc<FlushGate>,
    /// Whether a flush has passed the gate, and has not completed.
    pub(super) is_flushing: Arc<AtomicBool>,
    /// See `Engine::next_finding`.
    pub(super) findings: Arc<Notify>,
}

impl Memory {
    pub(super) fn new(settings: &Settings) -> Memory {
        let cache = Cache::new_lru_cache(settings.block_cache_bytes);
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            settings.memtable_limit_bytes(),
            // Do not stall writes when the memtables reach their limit. That would block the apply
            // thread, and a flush frees the memory soon enough.
            false,
            cache.clone(),
        );
        Memory {
            settings: settings.clone(),
            descriptors: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 4,
            cache,
            value_cache: value_cache(settings.block_cache_bytes / 5 * 2),
            write_buffers,
            buffered_bytes: Arc::default(),
            reserve: Arc::default(),
            flush_gate: Arc::default(),
            is_flushing: Arc::default(),
            findings: Arc::default(),
        }
    }

    /// Each RocksDB instance gets half of the descriptors, because two instances are open while a
    /// raft snapshot is installed.
    pub(super) fn max_open_files(&self) -> u64 {
        self.descriptors / 2
    }

    /// Returns a function that tells the most that a flush could write.
    pub(super) fn flush_bytes(&self) -> impl Fn() -> u64 + use<> {
        let write_buffers = self.write_buffers.clone();
        let buffered_bytes = self.buffered_bytes.clone();
        move || {
            let row_bytes = buffered_bytes
                .load(Relaxed)
                .min(write_buffers.get_usage() as u64);
            // Indexes and filters add to that, and so may the log or another program meanwhile.
            row_bytes + row_bytes / 2 + FLUSH_OVERHEAD_BYTES
        }
    }
}

fn value_cache(bytes: usize) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_capacity(bytes);
    // A value must fit into a shard. RocksDB's default would make shards of half a megabyte.
    options.set_num_shard_bits(2);
    Cache::new_lru_cache_opts(&options)
}

/// Options of the database as a whole.
pub(super) fn database(memory: &Memory) -> Result<Options, rocksdb::Error> {
    let settings = &memory.settings;
    #[cfg(not(test))]
    let mut options = Options::default();
    #[cfg(test)]
    let mut options = super::tests::work::counting_options();
    // Callers flush before they close the engine. RocksDB's own flush while closing cannot report
    // an error, and sleeps for a second after one.
    options = options.get_options_from_string("avoid_flush_during_shutdown=true")?;
    // The manifest gets a checksum of each whole file, so `soundness` can verify one file at a time.
    options = options
        .get_options_from_string("file_checksum_gen_factory=FileChecksumGenCrc32cFactory")?;
    // A start and each pass of the scrub read the whole manifest.
    options.set_max_manifest_file_size(16 << 20);
    // On a nearly full disk, the preallocation of one file would take the room of the next.
    options = options.get_options_from_string("allow_fallocate=false")?;
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // RocksDB's WAL is off, so the columns must be flushed atomically. Otherwise the data, the
    // indexes and the applied index could disagree after a crash.
    options.set_atomic_flush(true);
    options.set_write_buffer_manager(&memory.write_buffers);
    options.set_max_background_jobs(i32::try_from(settings.background_jobs).unwrap_or(4));
    // Concurrent memtable inserts are slower, and not needed: only one thread writes batches.
    options.set_allow_concurrent_memtable_write(false);
    // Sync files incrementally. Syncing a whole file at once would delay the raft log's syncs.
    options.set_bytes_per_sync(1 << 20);
    limit_open_files(&mut options, memory.max_open_files());
    if settings.is_stepped {
        // A simulation opens thousands of tiny stores. Threads that open files and the text log
        // would take much of its time.
        options.set_max_file_opening_threads(1);
        options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
    }
    options.set_skip_stats_update_on_db_open(true);
    // Let the kernel read ahead when it sees sequential reads. Otherwise a list makes one disk read
    // for each large value that is not in the page cache, and takes about four times as long.
    options.set_advise_random_on_open(false);
    // RocksDB's own text log: warnings only, at most three files of 4 MB.
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(4 << 20);
    options.set_keep_log_file_num(3);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    Ok(options)
}

/// Limits how many table and blob files RocksDB keeps open. RocksDB's minimum is 20.
pub(super) fn limit_open_files(options: &mut Options, files: u64) {
    options.set_max_open_files(i32::try_from(files).unwrap_or(i32::MAX));
    // The limit is divided among the shards of the file cache, and each share is rounded up. With
    // the default of 64 shards, the total would be several times a small limit.
    options.set_table_cache_num_shard_bits(if files < 512 { 0 } else { 3 });
    // RocksDB ends the process if it cannot start one of these threads. 16 is its default.
    options.set_max_file_opening_threads(i32::try_from(threads::optional(16)).unwrap_or(1));
}

/// Options of one column.
pub(super) fn column(column: Column, memory: &Memory) -> Result<Options, rocksdb::Error> {
    let mut options = Options::default();
    options.set_arena_block_size(memory.settings.arena_block_bytes());
    if memory.settings.is_stepped {
        options.set_disable_auto_compactions(true);
        options.set_arena_block_size(MIN_ARENA_BLOCK_BYTES);
    }
    options.set_write_buffer_size(memory.settings.memtable_limit_bytes());
    // A second flush can begin before the first is done. With RocksDB's default of two
    // buffers, writes would then stall.
    options.set_max_write_buffer_number(4);
    options.set_target_file_size_base(32 << 20);
    options.set_compression_type(DBCompressionType::Lz4);
    let mut table = table_options(&memory.cache);
    match column {
        Column::Current | Column::Deleted => {
            table.set_block_size(8 << 10);
            table.set_bloom_filter(10.0, false);
            // Partition the filters. For a file with millions of rows, a single filter would not
            // fit in a cache shard, and would be read again for every key.
            table.set_partition_filters(true);
            table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
            keep_upper_levels_small(&mut options, 16 << 20);
            // Level 0 is not compressed, because it is rewritten within seconds.
            options.set_compression_per_level(&[DBCompressionType::None, DBCompressionType::Lz4]);
            // A put of a new key looks it up in `Current` and `Deleted`, and finds nothing. A Bloom
            // filter lets such look-ups skip the memtable.
            options.set_memtable_prefix_bloom_ratio(0.02);
            options.set_memtable_whole_key_filtering(true);
            // Compact files with many tombstones, or every list would have to step over them. Such
            // a compaction rewrites the whole column, so the threshold is well above the thousand
            // keys that expire with one of Kubernetes' leases. Stepping over 8,192 takes about 1 ms.
            options.add_compact_on_deletion_collector_factory(16_384, 8192, 0.5);
        }
        Column::Log => {
            // The log is mostly read in order, so it has large blocks and no filter. With
            // the same compression on every level, files move down without being rewritten,
            // which saves a tenth of a put's CPU time.
            table.set_block_size(32 << 10);
            // Because of the column's filter, RocksDB would rewrite each file after 30 days, without
            // a look at the disk.
            options.set_periodic_compaction_seconds(0);
        }
        Column::Values => {
            table.set_block_size(8 << 10);
            keep_in_blob_files(&mut options, &memory.value_cache);
            // Compact files with many tombstones, to free the space of deleted values.
            options.add_compact_on_deletion_collector_factory(1024, 512, 0.5);
        }
        Column::Meta => {
            table.set_block_size(4 << 10);
            // The large rows of the history index (`mvcc::history_sizes`) move below these levels.
            keep_upper_levels_small(&mut options, 8 << 20);
        }
    }
    if LARGE.contains(&column) {
        let (name, value) = rewrites_after_reads(false);
        options = options.get_options_from_string(format!("{name}={value}"))?;
    }
    if column == Column::Current {
        // Format 1 kept large values in blob files of this column. Compactions move the
        // live ones back into the tables, so that those files can be deleted.
        options.set_enable_blob_gc(true);
        options.set_blob_gc_age_cutoff(1.0);
    }
    options.set_block_based_table_factory(&table);
    Ok(options)
}

/// Returns the option that turns RocksDB's rewrites after reads on or off. By default, when a read
/// ends, RocksDB rewrites the last level's files to drop the rows that only that read could see. It
/// does so even for files without such rows, so each file of a [`LARGE`] column would be
/// written twice.
pub(super) fn rewrites_after_reads(is_on: bool) -> (&'static str, &'static str) {
    let delay_seconds = if is_on { "0" } else { "4294967295" };
    ("bottommost_file_compaction_delay", delay_seconds)
}

/// A flush writes each value to a blob file, and compactions move only a 30-byte reference.
/// A deleted value takes space until its file is [collected](super::garbage).
fn keep_in_blob_files(options: &mut Options, cache: &Cache) {
    options.set_enable_blob_files(true);
    options.set_min_blob_size(0);
    // A file is the unit of collection and of deletion, and both delay the log's syncs.
    options.set_blob_file_size(8 << 20);
    options.set_blob_compression_type(DBCompressionType::Lz4);
    options.set_blob_cache(cache);
    // RocksDB collects the oldest files, which mostly hold the values that never change. Only a
    // rewrite raises the cutoff.
    options.set_enable_blob_gc(true);
    options.set_blob_gc_age_cutoff(0.0);
}

/// Each flushed file spans the column's whole key range, so merging it rewrites the whole next
/// level. RocksDB lets that level grow to 256 MB, although a flush may add only a few.
fn keep_upper_levels_small(options: &mut Options, level_bytes: u64) {
    options.set_max_bytes_for_level_base(level_bytes);
    options.set_target_file_size_base(level_bytes / 2);
}

fn table_options(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    // Keep indexes and filters in the block cache, so that they count against its memory budget.
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_optimize_filters_for_memory(true);
    table.set_format_version(6);
    // An index cannot shorten keys that differ only at their end. By default it stores each of them
    // whole, and a few long ones fill a partition, which takes several more copies while it is built.
    table.set_index_block_restart_interval(16);
    table.set_metadata_block_size(16 << 10);
    table
}

#[cfg(test)]
mod tests {
    use rocksdb::{ColumnFamilyDescriptor, DB};

    use super::*;

    #[test]
    fn a_few_small_rows_take_little_of_a_small_budget() {
        let settings = Settings {
            block_cache_bytes: 16 << 20,
            ..Settings::default()
        };
        let memory = Memory::new(&settings);
        let dir = tempfile::tempdir().unwrap();
        let columns = Column::ALL
            .map(|kind| ColumnFamilyDescriptor::new(kind.name(), column(kind, &memory).unwrap()));
        let db = DB::open_cf_descriptors(&database(&memory).unwrap(), dir.path(), columns).unwrap();
        for kind in Column::ALL {
            let handle = db.cf_handle(kind.name()).unwrap();
            for key in 0..10 {
                db.put_cf(&handle, [key], [0; 1000]).unwrap();
            }
        }
        assert!(memory.write_buffers.get_usage() < settings.memtable_limit_bytes() / 4);
    }
}
