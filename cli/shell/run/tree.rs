//! The descendants of this process.
//!
//! A process group would not do: the command shares that of its caller, and its children may leave
//! it.

use std::collections::{HashMap, HashSet};
use std::process;

use sysinfo::{Pid, Process, ProcessRefreshKind, ProcessesToUpdate, Signal, System};

/// Use it only after the command has started: `sysinfo` raises the limit of open files, which the
/// command would inherit.
#[derive(Default)]
pub(super) struct Tree {
    /// The descendants at the last scan, with their start times. They stay members when their
    /// parent exits. That matters on systems where this process can't adopt them.
    members: HashSet<(Pid, u64)>,
}

impl Tree {
    /// Sends `SIGTERM` to all, where the system has it.
    pub(super) fn terminate(&mut self) {
        self.scan(|process| {
            process.kill_with(Signal::Term);
            // A suspended process could not handle it.
            process.kill_with(Signal::Continue);
        });
    }

    /// Kills all. A process that is forked meanwhile may escape, so repeat it until none is left.
    pub(super) fn kill(&mut self) {
        self.scan(|process| {
            process.kill();
        });
    }

    /// Whether a process that has been signalled is still there, or one of its descendants.
    pub(super) fn has_survivors(&mut self) -> bool {
        if !self.members.is_empty() {
            self.scan(|_| {});
        }
        !self.members.is_empty()
    }

    /// Visits each descendant once.
    fn scan(&mut self, visit: impl Fn(&Process)) {
        // It fails only on systems whose processes `sysinfo` can't list.
        let Ok(mut system) = System::new() else {
            return;
        };
        let details = ProcessRefreshKind::nothing().without_tasks();
        system.refresh_processes_specifics(ProcessesToUpdate::All, true, details);
        let identity = |process: &Process| (process.pid(), process.start_time());
        let own = Pid::from_u32(process::id());
        let mut children: HashMap<Pid, Vec<&Process>> = HashMap::new();
        for process in system.processes().values() {
            let parent = process.parent().and_then(|parent| system.process(parent));
            // Windows keeps the ID of a dead parent, which a younger process may have by now.
            let parent = parent.filter(|parent| parent.start_time() <= process.start_time());
            let is_member = self.members.contains(&identity(process));
            if let Some(parent) = is_member.then_some(own).or(parent.map(Process::pid)) {
                children.entry(parent).or_default().push(process);
            }
        }
        self.members.clear();
        let mut parents = vec![own];
        while let Some(parent) = parents.pop() {
            for process in children.remove(&parent).unwrap_or_default() {
                visit(process);
                self.members.insert(identity(process));
                parents.push(process.pid());
            }
        }
    }
}
