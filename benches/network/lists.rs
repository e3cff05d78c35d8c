//! One page of an operator's list, among many leases of one owner that have been moved.

use std::time::Instant;

use tenure::node::inspect::Query;
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tokio::runtime::Runtime;

use crate::failovers::{all_keys, figures, hold};
use crate::members::Members;
use crate::stores::Server;

pub(crate) fn run<'s>(
    plan: &Plan,
    store: &str,
    runtime: &Runtime,
    server: &dyn Fn() -> &'s Server,
) {
    let row = "a page among 100,000 leases";
    let mut table = Table::new(plan, &format!("{store}: lists"), &["median, s", "worst, s"]);
    if !table.wants(row) {
        return;
    }
    let mut members = Members::start(server());
    let client = members.client();
    let keys: Vec<_> = all_keys().take(plan.size(100_000, 2_000)).collect();
    let _leases = hold(runtime, &client, &keys, None);
    members.replace_one();
    let list = |_| {
        let began = Instant::now();
        let page = client.inspect().locks(Query::new().limit(1000)).wait();
        assert_eq!(page.items.len(), 1000);
        (began.elapsed(), 0)
    };
    let figures = figures((0..plan.rounds(5)).map(list));
    table.print(row, &figures[1..], Target::AtMost(1.0));
}
