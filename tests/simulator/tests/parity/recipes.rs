//! The operations of recipes. Their names have 16 bytes or more, so `Ranges` needs their bytes.

use std::pin::{Pin, pin};
use std::task::Poll;

use tenure::recipes::{
    Campaign, Election, Job, Leader, Leadership, Member, Observer, Once, Schedule, ShardPool,
};
use tenure::{AcquireError, LockManager};

use crate::answer::Writer;
use crate::cluster::NAMES;
use crate::program::{Caller, RecipeCall, Time};
use crate::run::{Log, either, index, now, poll};

/// The index of the election's key among those of tokens. The shards of the pool follow it.
const ELECTION: usize = NAMES.len();
const SHARDS: usize = 5;

pub(crate) struct Recipes {
    campaigns: Vec<Campaign>,
    observers: Vec<(Observer, Option<Leader>)>,
    leaders: Vec<Leadership>,
    members: Vec<Member>,
    elections: [Election; 2],
    pools: [ShardPool; 2],
    onces: [Once<u64>; 2],
    jobs: [Job; 2],
    runs: u64,
    locks: LockManager,
}

fn write_leader(out: &mut Writer<'_>, leader: Option<Leader>) {
    if let Some(leader) = leader {
        out.text((leader.owner, leader.value))
            .token(ELECTION, leader.token);
    }
}

impl Recipes {
    pub(crate) fn new(callers: [&LockManager; 2]) -> Self {
        Self {
            campaigns: vec![],
            observers: vec![],
            leaders: vec![],
            members: vec![],
            elections: callers.map(|locks| Election::new(locks, "leader of the bank")),
            pools: callers.map(|locks| ShardPool::new(locks, "partitions of the bank", SHARDS)),
            onces: callers.map(|locks| {
                Once::new(locks, "payments of the bank", Time(5).ttl()).share_outcomes()
            }),
            jobs: callers.map(|locks| {
                let schedule = Schedule::every(Time(2).ttl());
                Job::new(locks, "report of the bank", schedule, Time(3).ttl()).catch_up(2)
            }),
            runs: 0,
            locks: callers[0].clone(),
        }
    }

    fn elected(&mut self, answer: Result<Leadership, AcquireError>, log: &mut Log) {
        match answer {
            Ok(leadership) => {
                log.write("campaign", Some(ELECTION), |out| {
                    out.token(ELECTION, leadership.token());
                });
                self.leaders.push(leadership);
            }
            Err(error) => log.refusal("campaign", ELECTION, &error),
        }
    }

    pub(crate) fn poll(&mut self, log: &mut Log) {
        for mut campaign in std::mem::take(&mut self.campaigns) {
            match poll(Pin::new(&mut campaign)) {
                Poll::Ready(answer) => self.elected(answer, log),
                Poll::Pending => self.campaigns.push(campaign),
            }
        }
        for (observer, last) in &mut self.observers {
            while let Poll::Ready(leader) = poll(pin!(observer.changed())) {
                *last = leader.unwrap();
            }
        }
    }

    /// The last leader that each observer has reported. It may have skipped earlier ones.
    pub(crate) fn observe(&self, log: &mut Log) {
        for (_, last) in &self.observers {
            log.write("Observer::changed", Some(ELECTION), |out| {
                write_leader(out, last.clone());
            });
        }
    }

    pub(crate) fn take(&mut self, caller: Caller, call: RecipeCall, log: &mut Log) -> Option<()> {
        let Caller { node, awaits } = caller;
        let election = &self.elections[node];
        let key = Some(ELECTION);
        match call {
            RecipeCall::Campaign { owner, ttl, waits } => {
                let campaign = election.campaign(owner, ttl.ttl()).value(owner.to_string());
                if waits {
                    self.campaigns.push(campaign);
                } else {
                    self.elected(either!(awaits, campaign, try_now | try_async()), log);
                }
            }
            RecipeCall::Leader if awaits => {
                log.write("leader", key, |out| {
                    write_leader(out, now(election.leader_async()).unwrap());
                });
            }
            RecipeCall::Leader => {
                log.write("leader", key, |out| {
                    write_leader(out, election.leader().unwrap());
                });
            }
            RecipeCall::Depose if awaits => {
                log.write("depose", key, |out| {
                    write_leader(out, now(election.depose_async()).unwrap());
                });
            }
            RecipeCall::Depose => {
                log.write("depose", key, |out| {
                    write_leader(out, election.depose().unwrap());
                });
            }
            RecipeCall::Observe => self.observers.push((election.observe(), None)),
            RecipeCall::KeepLeading(pick) => {
                let leadership = &self.leaders[index(pick, self.leaders.len())?];
                let kept = either!(awaits, leadership, keep_alive | keep_alive_async());
                log.deadline(("Leadership::keep_alive", key), &kept, self.locks.now());
                log.write("is_leader", key, |out| _ = out.text(leadership.is_leader()));
            }
            RecipeCall::Proclaim(pick, length) => {
                let leadership = &self.leaders[index(pick, self.leaders.len())?];
                let value = "v".repeat(length.into());
                let set = either!(awaits, leadership, set_value | set_value_async(value));
                log.result("Leadership::set_value", key, &set);
            }
            RecipeCall::RunJob { fails } => self.run_job(caller, fails, log),
            RecipeCall::Resign(pick) => {
                let leadership = self.leaders.remove(index(pick, self.leaders.len())?);
                log.result(
                    "resign",
                    key,
                    &either!(awaits, leadership, resign | resign_async()),
                );
            }
            RecipeCall::RunOnce { key, fails } => {
                self.runs += 1;
                let outcome = if fails { Err(()) } else { Ok(self.runs) };
                let once = &self.onces[node];
                let outcome = if awaits {
                    now(once.run_async(NAMES[key], async |_| outcome))
                } else {
                    once.run(NAMES[key], |_| outcome)
                };
                log.result("Once::run", None, &outcome);
            }
            _ => return self.take_in_pool(caller, call, log),
        }
        Some(())
    }

    fn run_job(&self, Caller { node, awaits }: Caller, fails: bool, log: &mut Log) {
        let request = self.jobs[node].next_run();
        let run = either!(awaits, request, try_now | try_async());
        let dates = run.as_ref().map(|run| (run.due(), run.skipped()));
        log.write("next_run", None, |out| _ = out.text(dates));
        if let Some(run) = run.ok().filter(|_| !fails) {
            let finished = either!(awaits, run, finish | finish_async());
            log.write("Run::finish", None, |out| _ = out.text(finished));
        }
    }

    fn take_in_pool(&mut self, caller: Caller, call: RecipeCall, log: &mut Log) -> Option<()> {
        let Caller { node, awaits } = caller;
        let pool = &self.pools[node];
        let count = self.members.len();
        match call {
            RecipeCall::Join(worker, ttl) => {
                let worker = crate::run::owner_on(node, worker);
                let pool = pool.clone().value(worker.to_string());
                let joined = either!(awaits, pool, join | join_async(worker, ttl.ttl()));
                log.write("join", None, |out| out.result(&joined, |_, _| ()));
                self.members.extend(joined.ok());
            }
            RecipeCall::Rebalance(pick) => {
                let member = &mut self.members[index(pick, count)?];
                let changes = either!(awaits, member, rebalance | rebalance_async());
                log.write("rebalance", None, |out| {
                    out.result(&changes, |out, changes| {
                        out.text(&changes.lost);
                        for &(shard, token) in &changes.gained {
                            out.text(shard).token(ELECTION + 1 + shard, token);
                        }
                    });
                });
            }
            RecipeCall::KeepMember(pick) => {
                let member = &self.members[index(pick, count)?];
                let kept = either!(awaits, member, keep_alive | keep_alive_async());
                log.deadline(("Member::keep_alive", None), &kept, self.locks.now());
            }
            RecipeCall::Leave(pick) => {
                let member = self.members.remove(index(pick, count)?);
                log.result(
                    "leave",
                    None,
                    &either!(awaits, member, leave | leave_async()),
                );
            }
            _ => log.write("members", None, |out| {
                // Their order is that of their tokens, which are of several shards.
                let mut members = if awaits {
                    now(pool.members_with_values_async()).unwrap()
                } else {
                    pool.members_with_values().unwrap()
                };
                members.sort_unstable();
                let holder = |at| {
                    if awaits {
                        now(pool.owner_async(at)).unwrap()
                    } else {
                        pool.owner(at).unwrap()
                    }
                };
                let owners: Vec<_> = (0..SHARDS).map(|at| Some(holder(at)?.owner)).collect();
                out.text(members).text(owners);
            }),
        }
        Some(())
    }
}
