//! `dohle::disk` of release 0.1.

pub use dohle_base::disk::{
    FreeSpace, LogDir, LogDirFailureChannel, LogDirOffline, META_PROPERTIES, MinFree, Refused,
    is_disk_full, is_process_limit,
};

pub mod block_writer {
    pub use dohle_base::disk::block_writer::{BLOCK_BYTES, BlockWriter};
}

pub mod free_space {
    pub use dohle_base::disk::free_space::{FreeSpace, MinFree, Refused, SpaceSeen};
}

pub mod log_dir {
    pub use dohle_base::disk::log_dir::{
        IMPORTING, LogDir, LogDirFailureChannel, LogDirOffline, META_PROPERTIES,
    };
}

pub mod log_dir_storage {
    pub use dohle_base::disk::log_dir_storage::{
        LogDirStorage, in_words, is_disk_full, is_process_limit,
    };
}

pub mod memory {
    pub use dohle_base::disk::memory::MemStorage;
}

pub mod open_files {
    pub use dohle_base::disk::open_files::{OpenFile, OpenFiles};
}

pub mod private {
    pub use dohle_base::disk::private::{create_dir, options, write};
}

pub mod storage {
    pub use dohle_base::disk::storage::{
        DirEntry, File, FileSystem, Lock, OpenMode, RealStorage, Space, Storage, is_cached,
        read_exact_at, read_exact_cached_at, write_atomically, write_privately,
    };
}
