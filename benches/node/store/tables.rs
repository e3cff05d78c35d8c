//! The names of the tables, which also a build without etcd's client has to know.

pub(super) const AT_REST: &str = "etcd: three members at rest";
pub(super) const FAILOVER: &str = "etcd: a member with 3,000 shards is killed";
