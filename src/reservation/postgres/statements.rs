//! Every statement that is sent to `PostgreSQL`. Each changes one row, and is a request of its
//! own: no lock is held while a client is waited for.
//!
//! All times are the server's, and read by `clock_timestamp()`: `now()` is constant in a
//! transaction, and a statement that waited for the row's lock checks its conditions again when it
//! has it.

use crate::reservation::remote::postgres::commit::{DURABLE, confirmed};

/// The statements for one table.
pub(super) struct ReservationSql {
    /// No parameters.
    pub(super) create_table: String,
    /// `$1` shard.
    pub(super) create_row: String,
    /// `$1` shard. Returns mark, holder, incarnation, and the seconds that are left.
    pub(super) read_row: String,
    /// `$1` shard. Returns the high-water mark, once a failover can't lower it.
    pub(super) confirm: String,
    /// `$1` shard, `$2` our incarnation, `$3` the one before, `$4` name, `$5` seconds, `$6` least
    /// high-water mark. Returns the high-water mark.
    pub(super) campaign: String,
    /// `$1` shard, `$2` our incarnation, `$3` seconds. Returns a row if it has extended.
    pub(super) keep_alive: String,
    /// `$1` shard, `$2` our incarnation, `$3` tokens, `$4` least high-water mark. Returns the new
    /// high-water mark.
    pub(super) reserve: String,
    /// `$1` shard, `$2` our incarnation, `$3` the channel.
    pub(super) resign: String,
}

impl ReservationSql {
    /// `table` is quoted already.
    pub(super) fn of(table: &str) -> Self {
        Self {
            create_table: format!(
                "CREATE TABLE IF NOT EXISTS {table} ({})",
                include_str!("columns.sql")
            ),
            create_row: format!(
                "INSERT INTO {table} (shard) VALUES ($1) ON CONFLICT (shard) DO NOTHING"
            ),
            read_row: format!(
                "SELECT mark, holder, incarnation, \
                 CASE WHEN expires <= clock_timestamp() THEN 0 \
                 WHEN isfinite(expires) THEN greatest(0, extract(epoch FROM expires - clock_timestamp())) \
                 ELSE 'infinity' END::float8 \
                 FROM {table} WHERE shard = $1"
            ),
            confirm: confirmed(&format!("SELECT mark FROM {table} WHERE shard = $1")),
            campaign: format!(
                "UPDATE {table} SET holder = $4, incarnation = $2, \
                 expires = clock_timestamp() + make_interval(secs => $5) \
                 WHERE shard = $1 AND mark >= $6 \
                 AND (expires <= clock_timestamp() \
                 OR incarnation IN ($2, $3) AND incarnation <> '') AND {DURABLE} RETURNING mark"
            ),
            keep_alive: format!(
                "UPDATE {table} SET expires = clock_timestamp() + make_interval(secs => $3) \
                 WHERE shard = $1 AND incarnation = $2 AND expires > clock_timestamp() AND {DURABLE} \
                 RETURNING true"
            ),
            reserve: format!(
                "UPDATE {table} SET mark = mark + $3 \
                 WHERE shard = $1 AND incarnation = $2 AND expires > clock_timestamp() \
                 AND mark >= $4 AND mark <= 9223372036854775807 - $3 AND {DURABLE} RETURNING mark"
            ),
            resign: format!(
                "WITH resigned AS (UPDATE {table} SET expires = '-infinity' \
                 WHERE shard = $1 AND incarnation = $2 AND {DURABLE} RETURNING shard) \
                 SELECT pg_notify($3, shard) FROM resigned"
            ),
        }
    }
}
