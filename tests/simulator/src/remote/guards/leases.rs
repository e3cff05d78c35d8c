//! The callers with leases: single ones, sets, re-entries, sessions and elections.

use std::collections::BTreeMap;

use tenure::recipes::{Election, Leader};
use tenure::{Acquire, AcquireError, Lease, Mode, ReleaseError};

use super::Guards;
use crate::remote::checker::GuardEvent;
use crate::remote::holders::Tick;
use crate::remote::plan::duration;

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
        let request = self.server.node.acquire(&self.server.rows[row], owner, ttl);
        let is_renewed = self.client.chance(40);
        // Far longer than a run, so that a lease that stays in its group would stop the audit.
        let request = if is_renewed {
            request.auto_renew(1000 * ttl)
        } else {
            request
        };
        let lease = self.wait(owner, &[row], mode, request.mode(mode)).await;
        let mut lease = lease
            .inspect_err(|error| self.judge(owner, error, error.remedy(), 0))
            .ok()?;
        self.got(owner, row, lease.token());
        for _ in 0..self.client.pick(&[0, 1, 3]) {
            if is_renewed {
                // Long enough for the lease to join its group, and to get a heartbeat there.
                for _ in 0..3 {
                    self.count_on(row, &lease);
                    self.client.sleep(self.client.setting.ttl / 4).await;
                }
            }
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
                        self.note("upgrade of a lease");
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

    /// Holds two rows by `acquire_all`, which the coordinator renews.
    pub(super) async fn set(&self, owner: u64) -> Option<()> {
        let (client, node) = (&self.client, &self.server.node);
        let ttl = duration(client.setting.ttl);
        let mut rows = vec![self.row(), self.row()];
        rows.sort_unstable();
        rows.dedup();
        let asked = client.shared.now();
        for &row in &rows {
            self.asks(owner, row, Mode::Exclusive, 0);
        }
        let names = rows.iter().map(|&row| &self.server.rows[row]);
        let request = node.acquire_all(names, owner, ttl).auto_renew(1000 * ttl);
        let set = if client.chance(50) {
            request.try_async().await
        } else {
            self.wait(owner, &rows, Mode::Exclusive, request).await
        };
        let set = set
            .inspect_err(|error| self.judge_refusal(owner, error, &rows, asked))
            .ok()?;
        let token_of = |row: usize| set.token(node.key(&self.server.rows[row])).unwrap();
        for &row in &rows {
            self.got(owner, row, token_of(row));
        }
        let granted = client.shared.now();
        let mut until = 0;
        for _ in 0..client.pick(&[1, 5]) {
            until = self.server.tick_of(set.deadline());
            for &row in &rows {
                self.claim(owner, row, Mode::Exclusive, token_of(row), until);
            }
            client.sleep(client.setting.ttl / 4).await;
        }
        if until > granted + client.setting.ttl {
            self.note("set that renews itself");
        }
        self.withdraw(owner);
        let released = set.release_async().await;
        released
            .inspect(|()| self.enter(owner, GuardEvent::Ended))
            .inspect_err(|error| self.judge(owner, error, error.remedy(), until))
            .ok()
    }

    /// Gives the guard of a lease up, and goes on by its token.
    pub(super) async fn lease_by_token(&self, owner: u64) -> Option<()> {
        let (client, node) = (&self.client, &self.server.node);
        let ttl = duration(client.setting.ttl);
        let (row, mode) = (self.row(), self.mode());
        let name = &self.server.rows[row];
        let lease = self.take(row, mode, 0, owner, node.acquire(name, owner, ttl));
        let lease = lease.await?;
        let mut until = self.count_on(row, &lease);
        let token = lease.detach();
        for _ in 0..client.pick(&[0, 1, 3]) {
            client.sleep(client.pick(&[3, 20])).await;
            match node.renew_async(name, token, ttl).await {
                Ok(deadline) => {
                    until = self.server.tick_of(deadline);
                    self.claim(owner, row, mode, token, until);
                    self.note("renewal by token");
                }
                Err(error) => self.judge(owner, &error, error.remedy(), until),
            }
        }
        self.withdraw(owner);
        match node.release_async(name, token).await {
            Ok(()) => self.enter(owner, GuardEvent::Ended),
            Err(ReleaseError::InDoubt) => {}
            Err(error) => self.judge(owner, &error, error.remedy(), until),
        }
        Some(())
    }

    /// Asks for a lease, with or without a wait.
    async fn take<'m>(
        &self,
        row: usize,
        mode: Mode,
        step: u64,
        owner: u64,
        request: Acquire<'m>,
    ) -> Option<Lease<'m>> {
        let asked = self.client.shared.now();
        self.asks(owner, row, mode, step);
        let lease = if self.client.chance(50) {
            request.mode(mode).try_async().await
        } else {
            self.wait(owner, &[row], mode, request.mode(mode)).await
        };
        lease
            .inspect(|lease| self.got(owner, row, lease.token()))
            .inspect_err(|error| self.judge_refusal(owner, error, &[row], asked))
            .ok()
    }

    /// Takes and releases leases in a session, and closes it.
    pub(super) async fn session(&self, owner: u64) -> Option<()> {
        let client = &self.client;
        let session = self
            .server
            .node
            .session(owner, duration(client.setting.ttl));
        let mut session = session.unwrap();
        let is_renewed = client.chance(40);
        if is_renewed {
            session = session.auto_renew(1000 * duration(client.setting.ttl));
        }
        // By row: each with its step, and the end of its promise.
        let mut leases = BTreeMap::<usize, (Lease<'_>, u64, Tick)>::new();
        for step in 0..client.pick(&[1, 3, 6]) {
            let row = self.row();
            if let Some((lease, step, until)) = leases.remove(&row) {
                client.shared.bank.borrow_mut()[row].claims.remove(&owner);
                self.enter(owner, GuardEvent::RolledBack { step });
                if let Err(error) = lease.release_async().await {
                    self.judge(owner, &error, error.remedy(), until);
                    return None;
                }
                self.enter(owner, GuardEvent::Released { step });
                self.note("release in a session");
            } else {
                let request = session.acquire(&self.server.rows[row]);
                if let Some(lease) = self.take(row, self.mode(), step, owner, request).await {
                    let until = self.count_on(row, &lease);
                    leases.insert(row, (lease, step, until));
                }
            }
            client.sleep(client.pick(&[3, 20])).await;
            if is_renewed {
                let before = session.deadline();
                client.sleep(client.setting.ttl / 3).await;
                if session.deadline() > before && !leases.is_empty() {
                    self.note("session that renews itself");
                }
            } else if let Err(error) = session.keep_alive_async().await {
                let until = leases.values().map(|lease| lease.2).min();
                self.judge(owner, &error, error.remedy(), until.unwrap_or(0));
                return None;
            }
            for (&row, (lease, _, until)) in &mut leases {
                *until = self.count_on(row, lease);
                self.note("lease in a session");
            }
        }
        self.withdraw(owner);
        for (lease, ..) in leases.into_values() {
            _ = lease.detach();
        }
        session.close_async().await.ok()?;
        self.enter(owner, GuardEvent::Ended);
        self.note("session closed");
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
            node.acquire(&self.server.rows[row], owner, ttl)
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
                    self.note("re-entry");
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
            self.note("release by token");
            node.release_async(&self.server.rows[row], hold.detach())
                .await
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
        let election = Election::new(&self.server.node, &self.server.rows[row]);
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
                self.note("election");
                let is_other =
                    |seen: &Option<Leader>| seen.as_ref().map(|own| own.token) != Some(token);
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
