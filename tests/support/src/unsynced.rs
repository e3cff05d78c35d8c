//! A directory in which files can be written and renamed, and that can't be synced.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const NOBODY: u32 = 65_534;

/// Runs the body of the test with that name in such a directory.
///
/// A sync opens the directory, which has no permission to read. Root needs none, so it runs the
/// test as another user.
pub fn in_a_directory_that_cannot_be_synced(test: &str, body: impl FnOnce(&Path)) {
    if rustix::process::geteuid().is_root() {
        // That user may not be allowed to follow the program's own path.
        let mut child = Command::new("/proc/self/exe");
        child.args(["--exact", test]).uid(NOBODY).gid(NOBODY);
        let output = child.env_remove("TMPDIR").output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        assert!(output.contains("ok. 1 passed"), "{output}");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let allow = |mode| fs::set_permissions(&directory, Permissions::from_mode(mode)).unwrap();
    allow(0o300);
    body(directory.path());
    allow(0o700);
}
