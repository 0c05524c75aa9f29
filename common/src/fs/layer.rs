//! Wrappers for [`Fs`] and [`File`] that override some calls and forward the rest.
//!
//! Calls that could bypass a layer are not forwarded, so that it can observe or fail every read and sync. A file layer
//! has no descriptor and no direct writes, and its `read_at_now` calls [`FileLayer::read_at`]. A file system layer
//! cannot be synced as a whole unless it defines [`FsLayer::whole`].

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Advice, DirEntry, DiskSpace, File, Fs, OpenMode, WholeFs, not_whole};
use crate::Uuid;
use crate::time::Timestamp;

macro_rules! layer {
    (
        $(#[$doc:meta])* $layer:ident on $trait:ident;
        forwarded { $(fn $name:ident(&self $(, $arg:ident: $type:ty)*) -> $output:ty;)* }
        own { $(fn $own:ident(&$self:ident $(, $own_arg:ident: $own_type:ty)*) -> $own_output:ty $body:block)* }
    ) => {
        $(#[$doc])*
        pub trait $layer: Send + Sync + Debug {
            fn beneath(&self) -> &dyn $trait;
            $(fn $name(&self $(, $arg: $type)*) -> $output {
                self.beneath().$name($($arg),*)
            })*
            $(fn $own(&$self $(, $own_arg: $own_type)*) -> $own_output $body)*
        }

        impl<T: $layer> $trait for T {
            $(fn $name(&self $(, $arg: $type)*) -> $output {
                $layer::$name(self $(, $arg)*)
            })*
            $(fn $own(&self $(, $own_arg: $own_type)*) -> $own_output {
                $layer::$own(self $(, $own_arg)*)
            })*
        }
    };
}

layer! {
    /// An [`Fs`] that wraps another, and forwards the calls that it does not override, except `whole`. Importing this
    /// trait makes calls to `Fs` methods ambiguous, so write `impl fs::FsLayer for ...` instead.
    FsLayer on Fs;
    forwarded {
        fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
        fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>>;
        fn exclude_others(&self, path: &Path) -> io::Result<()>;
        fn create_dir_all(&self, path: &Path) -> io::Result<()>;
        fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
        fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
        fn remove_file(&self, path: &Path) -> io::Result<()>;
        fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
        fn real_path(&self, path: &Path) -> io::Result<PathBuf>;
        fn exists(&self, path: &Path) -> io::Result<bool>;
        fn sync_dir(&self, path: &Path) -> io::Result<()>;
        fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
        fn lock_when_free(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
        fn is_locked(&self, path: &Path) -> io::Result<bool>;
        fn space(&self, path: &Path) -> io::Result<DiskSpace>;
        fn journal_bytes_max(&self, dir: &Path) -> io::Result<u64>;
        fn is_copy(&self, path: &Path) -> io::Result<bool>;
        fn identity(&self, path: &Path) -> io::Result<u64>;
        fn len(&self, path: &Path) -> io::Result<u64>;
    }
    own {
        fn whole(&self, dir: &Path) -> io::Result<Arc<dyn WholeFs>> { not_whole(dir) }
    }
}

layer! {
    /// A [`File`] that wraps another, and forwards the calls that it does not override, except `descriptor`,
    /// `read_at_now` and `is_cached`. As with [`FsLayer`], importing this trait makes method calls ambiguous.
    #[allow(clippy::len_without_is_empty)]
    FileLayer on File;
    forwarded {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
        fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()>;
        fn len(&self) -> io::Result<u64>;
        fn set_len(&self, len: u64) -> io::Result<()>;
        fn sync_data(&self) -> io::Result<()>;
        fn write_back(&self, offset: u64) -> io::Result<bool>;
        fn advise(&self, offset: u64, len: u64, advice: Advice) -> io::Result<()>;
        fn bypass_cache(&self) -> ();
        fn is_verified(&self, offset: u64, len: usize) -> bool;
        fn report_corruption(&self) -> ();
        fn next_data(&self, offset: u64) -> io::Result<Option<u64>>;
        fn page_bytes(&self) -> u64;
        fn disk(&self) -> Option<Uuid>;
        fn modified(&self) -> Option<Timestamp>;
        fn set_cache_mark(&self, is_set: bool) -> io::Result<()>;
        fn has_cache_mark(&self) -> bool;
    }
    own {
        fn read_at_now(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> { FileLayer::read_at(self, buffer, offset) }
        fn is_cached(&self, _offset: u64, _len: usize) -> bool { true }
    }
}
