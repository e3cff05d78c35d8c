//! What processes have used so far, by Linux's `/proc`.

use std::fs;

/// The sums over some processes. They are not a number on other systems.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    /// Of the threads that still run, like the next.
    pub(crate) cpu_seconds: f64,
    pub(crate) context_switches: f64,
    pub(crate) resident_bytes: f64,
}

impl Usage {
    pub(crate) fn of(processes: &[u32]) -> Self {
        let mut sum = Self::default();
        if processes.iter().all(|id| sum.add(*id).is_some()) {
            return sum;
        }
        Self {
            cpu_seconds: f64::NAN,
            context_switches: f64::NAN,
            resident_bytes: f64::NAN,
        }
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - earlier.cpu_seconds,
            context_switches: self.context_switches - earlier.context_switches,
            resident_bytes: self.resident_bytes - earlier.resident_bytes,
        }
    }

    fn add(&mut self, process: u32) -> Option<()> {
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        let (_, resident) = status.split_once("VmRSS:")?;
        self.resident_bytes += 1024.0 * number(resident, 0)?;
        for thread in fs::read_dir(format!("/proc/{process}/task")).ok()? {
            // It may have ended meanwhile.
            if let Ok(times) = fs::read_to_string(thread.ok()?.path().join("schedstat")) {
                self.cpu_seconds += number(&times, 0)? / 1e9;
                self.context_switches += number(&times, 2)?;
            }
        }
        Some(())
    }
}

fn number(text: &str, position: usize) -> Option<f64> {
    text.split_whitespace().nth(position)?.parse().ok()
}
