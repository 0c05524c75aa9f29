//! Real files whose writes go through the C library, so that `interpose` records them. `RealFs` calls the kernel directly.

use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odradek_common::fs::{self, File, Fs, OpenMode, RealFs};

#[derive(Debug)]
pub struct LibcFs;

#[derive(Debug)]
struct LibcFile {
    path: PathBuf,
    file: Arc<dyn File>,
}

impl fs::FsLayer for LibcFs {
    fn beneath(&self) -> &dyn Fs {
        &RealFs
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(LibcFile { path: path.to_owned(), file: RealFs.open(path, mode)? }))
    }
}

impl fs::FileLayer for LibcFile {
    fn beneath(&self) -> &dyn File {
        &*self.file
    }

    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let bytes: Vec<u8> = buffers.iter().flat_map(|buffer| buffer.iter().copied()).collect();
        FileExt::write_all_at(&std::fs::File::options().write(true).open(&self.path)?, &bytes, offset)
    }
}
