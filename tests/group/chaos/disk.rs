//! A disk that loses what was not synced. `tests/lock_server_faults/shim/shim.c` keeps a journal
//! of a process's writes and syncs, and describes it.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The kind of a record that is no write.
const SYNC: u64 = 1;
/// The bytes of the six numbers of a record.
const RECORD: usize = 48;

struct Write {
    /// In the journal.
    position: u64,
    offset: u64,
    length: u64,
    old_size: u64,
    old_bytes: Vec<u8>,
}

pub(super) struct Disk {
    folder: PathBuf,
    /// Later syncs in the journal have had no effect.
    honest_until: u64,
}

impl Disk {
    pub(super) fn new(folder: PathBuf) -> Self {
        let mut disk = Self {
            folder,
            honest_until: u64::MAX,
        };
        disk.forget_writes();
        fs::write(disk.folder.join("control"), [0; 16]).unwrap();
        disk
    }

    pub(super) fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    fn journal(&self) -> PathBuf {
        self.folder.join("writes/journal")
    }

    /// The command has to preload the shim.
    pub(super) fn attach(&self, command: &mut Command) {
        // A kill may have cut the last record off. Its write never began.
        let (_, length) = self.unsynced();
        open(self.journal()).set_len(length).unwrap();
        command.env("FAULT_JOURNAL", self.folder.join("writes"));
        command.env("FAULT_CONTROL", self.folder.join("control"));
    }

    pub(super) fn delay_syncs(&self, delay: Duration) {
        let microseconds = (delay.as_micros() as u64).to_ne_bytes();
        let control = open(self.folder.join("control"));
        control.write_all_at(&microseconds, 0).unwrap();
    }

    pub(super) fn ignore_syncs(&mut self) {
        self.honest_until = fs::metadata(self.journal()).unwrap().len();
    }

    pub(super) fn wipe(&mut self) {
        _ = fs::remove_dir_all(self.data());
        self.forget_writes();
    }

    /// Undoes the unsynced writes of a killed process, and returns their bytes. Of so many writes
    /// to a file, `kept` says how many have reached the disk.
    pub(super) fn lose_power(&mut self, mut kept: impl FnMut(usize) -> usize) -> u64 {
        let mut lost = 0;
        for (inode, writes) in self.unsynced().0 {
            let file = open(self.folder.join(format!("writes/{inode}")));
            for write in writes[kept(writes.len())..].iter().rev() {
                // The process may have truncated the file since.
                let size = file.metadata().unwrap().len().min(write.old_size);
                file.write_all_at(&write.old_bytes, write.offset).unwrap();
                file.set_len(size).unwrap();
                lost += write.length;
            }
        }
        self.forget_writes();
        lost
    }

    fn forget_writes(&mut self) {
        _ = fs::remove_dir_all(self.folder.join("writes"));
        fs::create_dir_all(self.folder.join("writes")).unwrap();
        fs::write(self.journal(), "").unwrap();
        self.honest_until = u64::MAX;
    }

    /// The writes that no sync has covered, by inode, and the length of all whole records.
    fn unsynced(&self) -> (HashMap<u64, Vec<Write>>, u64) {
        let journal = fs::read(self.journal()).unwrap();
        let mut files = HashMap::<_, Vec<Write>>::new();
        let mut position = 0;
        while let Some((record, rest)) = journal[position as usize..].split_at_checked(RECORD) {
            let [kind, inode, offset, length, old_size, old_length] =
                std::array::from_fn(|at| u64::from_ne_bytes(record.as_chunks().0[at]));
            let Some(old_bytes) = rest.get(..old_length as usize) else {
                break;
            };
            if kind != SYNC {
                files.entry(inode).or_default().push(Write {
                    position,
                    offset,
                    length,
                    old_size,
                    old_bytes: old_bytes.to_vec(),
                });
            } else if let Some(writes) = files.get_mut(&inode) {
                writes.retain(|write| write.position >= offset.min(self.honest_until));
            }
            position += RECORD as u64 + old_length;
        }
        (files, position)
    }
}

fn open(path: PathBuf) -> File {
    File::options().write(true).open(path).unwrap()
}
