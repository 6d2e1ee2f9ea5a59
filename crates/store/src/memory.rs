//! Memory and threads that all databases of a node share, so that one limit applies to all of them together.

use std::sync::{Arc, Weak};

use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, Env, Options, WriteBufferManager};

use crate::{StoreError, StoreOptions, options};

/// Size of one part of an index or filter. The same as RocksDB's default.
const METADATA_BLOCK_BYTES: usize = 4096;
/// Smallest share of a state. Each flush creates a file for each family, so it must not come too often.
const STATE_SHARE_BYTES_MIN: usize = 4 << 20;

#[derive(Clone)]
pub struct SharedMemory {
    cache: Cache,
    /// The limit for all states. Each [`StateShare`] has a weak reference, which counts it.
    state_bytes: Arc<usize>,
    env: Env,
}

impl SharedMemory {
    pub fn new(options: &StoreOptions) -> Result<Self, StoreError> {
        Ok(Self {
            cache: Cache::new_lru_cache(options.block_cache_bytes),
            state_bytes: Arc::new(options.state_memory_bytes),
            env: options::environment()?,
        })
    }

    /// Makes a database use the shared background threads.
    pub fn apply(&self, options: &mut Options) {
        options.set_env(&self.env);
    }

    /// Returns the share of a further state. The shares of the others shrink until it is dropped.
    pub fn state_share(&self) -> StateShare {
        StateShare {
            // The number of memtables decides when writes stall, so the manager need not.
            write_buffers: WriteBufferManager::new_write_buffer_manager(*self.state_bytes, false),
            all_bytes: *self.state_bytes,
            shares: Arc::downgrade(&self.state_bytes),
        }
    }

    /// Returns table options that put blocks, indexes and filters into the shared cache. Outside the cache, their
    /// memory would have no limit.
    pub fn blocks(&self) -> BlockBasedOptions {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
        // Indexes and filters are split into parts, because a whole one takes megabytes for each file. If they did not
        // all fit into the cache, each read of a row would load some of them again. Only the small top levels always
        // stay in memory.
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
        blocks.set_metadata_block_size(METADATA_BLOCK_BYTES);
        blocks.set_pin_top_level_index_and_filter(true);
        blocks
    }

    pub fn cache_bytes(&self) -> u64 {
        self.cache.get_usage() as u64
    }
}

/// The memory for the rows of one state that are not flushed yet. All open states of a node get the same.
///
/// One `WriteBufferManager` for all states does not work. At its limit, RocksDB flushes the database that writes, and not
/// the one that has the memory. So idle partitions would make a busy one flush after each batch.
pub struct StateShare {
    write_buffers: WriteBufferManager,
    all_bytes: usize,
    shares: Weak<usize>,
}

impl StateShare {
    /// Makes a database flush when it has used up this share.
    pub fn apply(&self, options: &mut Options) {
        options.set_write_buffer_manager(&self.write_buffers);
    }

    /// Adapts the share to the number of states that are open now.
    pub fn update(&self) {
        let equal = self.all_bytes / self.shares.weak_count().max(1);
        let bytes = equal.max(STATE_SHARE_BYTES_MIN).min(self.all_bytes);
        if bytes != self.write_buffers.get_buffer_size() {
            self.write_buffers.set_buffer_size(bytes);
        }
    }
}
