//! The callers with leases: single ones, re-entries, sessions and elections.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use tenure::recipes::{Election, Leader};
use tenure::{AcquireError, Lease, Mode, ReleaseError};

use super::Guards;
use crate::remote::checker::GuardEvent;
use crate::remote::plan::duration;
use crate::remote::wire::Tick;

impl Guards {
    /// Counts on a lease, and returns until when.
    fn count_on(&self, row: usize, lease: &Lease<'_>) -> Tick {
        let until = self.server.tick_of(lease.deadline());
        self.claim(lease.owner().0, row, lease.mode(), lease.token(), until);
        until
    }

    pub(super) async fn lease(&self, owner: u64) -> Option<()> {
        let ttl = duration(self.client.setting.ttl);
        let row = self.row();
        let mode = self.mode();
        self.asks(owner, row, mode, 0);
        let request = self.server.node.acquire(&self.rows[row], owner, ttl);
        let lease = self.wait(owner, &[row], mode, request.mode(mode)).await;
        let mut lease = lease
            .inspect_err(|error| self.judge(owner, error, error.remedy(), 0))
            .ok()?;
        self.got(owner, row, lease.token());
        for _ in 0..self.client.pick(&[0, 1, 3]) {
            let until = self.count_on(row, &lease);
            self.client.sleep(self.client.pick(&[3, 20])).await;
            if lease.mode() == Mode::Shared && self.client.chance(50) {
                self.asks(owner, row, Mode::Exclusive, 0);
                match self
                    .wait(owner, &[row], Mode::Exclusive, lease.upgrade(ttl))
                    .await
                {
                    Ok(()) => {
                        self.got(owner, row, lease.token());
                        self.note("coordinated upgrade");
                    }
                    Err(AcquireError::Deadlock { .. }) => {}
                    Err(error) => self.judge(owner, &error, error.remedy(), until),
                }
            } else if let Err(error) = lease.renew_async(ttl).await {
                self.judge(owner, &error, error.remedy(), until);
            }
        }
        let until = self.count_on(row, &lease);
        self.withdraw(owner);
        let released = lease.release_async().await;
        released
            .inspect(|()| self.enter(owner, GuardEvent::Ended))
            .inspect_err(|error| self.judge(owner, error, error.remedy(), until))
            .ok()
    }

    pub(super) async fn session(&self, owner: u64) -> Option<()> {
        let session = self
            .server
            .node
            .session(owner, duration(self.client.setting.ttl))
            .unwrap();
        let mut leases = BTreeMap::new();
        for _ in 0..self.client.pick(&[1, 3]) {
            let row = self.row();
            if let Entry::Vacant(free) = leases.entry(row) {
                let mode = self.mode();
                self.asks(owner, row, mode, 0);
                match session
                    .acquire(&self.rows[row])
                    .mode(mode)
                    .try_async()
                    .await
                {
                    Ok(lease) => self.got(owner, row, free.insert(lease).token()),
                    Err(error) => self.judge(owner, &error, error.remedy(), 0),
                }
            }
            self.client.sleep(self.client.pick(&[3, 20])).await;
            session.keep_alive_async().await.ok()?;
            for (&row, lease) in &leases {
                self.count_on(row, lease);
                self.note("coordinated session");
            }
        }
        Some(())
    }

    /// Enters a lease again and leaves it, by the guard or by token. No copy of those calls may end
    /// the first hold, on which the caller counts.
    pub(super) async fn reentries(&self, owner: u64) -> Option<()> {
        let client = &self.client;
        let node = &self.server.node;
        let ttl = duration(client.setting.ttl);
        let row = self.row();
        let mode = self.mode();
        let enter = || {
            self.asks(owner, row, mode, 0);
            node.acquire(&self.rows[row], owner, ttl)
                .mode(mode)
                .reentrant()
        };
        let outer = self.wait(owner, &[row], mode, enter()).await;
        let outer = outer
            .inspect_err(|error| self.judge(owner, error, error.remedy(), 0))
            .ok()?;
        self.got(owner, row, outer.token());
        for _ in 0..client.pick(&[1, 3]) {
            let until = self.count_on(row, &outer);
            let inner = enter().try_async().await;
            let is_promised = until > client.shared.now();
            match inner {
                Ok(inner) if inner.token() == outer.token() => {
                    self.note("coordinated re-entry");
                    client.sleep(client.pick(&[0, 0, 5])).await;
                    self.leave(row, inner, until).await;
                }
                Ok(_) | Err(AcquireError::Held { .. }) if is_promised => {
                    self.fail(&format!("{owner} has not entered its own lease: {inner:?}"));
                }
                Ok(_) => return None,
                Err(error) => self.judge(owner, &error, error.remedy(), 0),
            }
            client.sleep(client.pick(&[3, 20])).await;
            if let Err(error) = outer.renew_async(ttl).await {
                self.judge(owner, &error, error.remedy(), until);
            }
        }
        self.count_on(row, &outer);
        client.sleep(client.pick(&[3, 20])).await;
        self.withdraw(owner);
        Some(())
    }

    /// Leaves a further hold of a lease that is promised until then.
    async fn leave(&self, row: usize, hold: Lease<'_>, until: Tick) {
        let owner = hold.owner().0;
        let node = &self.server.node;
        let left = if self.client.chance(50) {
            hold.release_async().await
        } else {
            self.note("coordinated release by token");
            node.release_async(&self.rows[row], hold.detach()).await
        };
        match left {
            Ok(()) | Err(ReleaseError::InDoubt) => {}
            Err(error) => self.judge(owner, &error, error.remedy(), until),
        }
    }

    /// Leads an election whose key is a row. While it does, no query may name another leader.
    pub(super) async fn election(&self, owner: u64) -> Option<()> {
        let client = &self.client;
        let row = self.row();
        let election = Election::new(&self.server.node, &self.rows[row]);
        self.asks(owner, row, Mode::Exclusive, 0);
        let campaign = election.campaign(owner, duration(client.setting.ttl));
        let leadership = self.wait(owner, &[row], Mode::Exclusive, campaign).await;
        let leadership = leadership
            .inspect_err(|error| self.judge(owner, error, error.remedy(), 0))
            .ok()?;
        let token = leadership.token();
        self.got(owner, row, token);
        let lost = leadership.lost();
        let mut until = 0;
        for _ in 0..client.pick(&[1, 3]) {
            until = self.server.tick_of(leadership.deadline());
            self.claim(owner, row, Mode::Exclusive, token, until);
            let seen = election.leader_async().await;
            if until > client.shared.now() {
                self.note("coordinated election");
                let is_other = |seen: &Option<Leader>| seen.map(|own| own.token) != Some(token);
                if seen.as_ref().is_ok_and(is_other) || lost.now().is_some() {
                    self.fail(&format!(
                        "{owner} leads, but hears {seen:?}, {:?}",
                        lost.now()
                    ));
                }
            }
            client.sleep(client.pick(&[3, 20])).await;
            if let Err(error) = leadership.keep_alive_async().await {
                self.judge(owner, &error, error.remedy(), until);
            }
        }
        self.withdraw(owner);
        let resigned = leadership.resign_async().await;
        resigned
            .inspect(|()| self.enter(owner, GuardEvent::Ended))
            .inspect_err(|error| self.judge(owner, error, error.remedy(), until))
            .ok()
    }
}
