//! Reservations and clusters on real servers, and what all tests with servers rely on. Real time.

mod appends;
mod authority;
mod clusters;
mod control;
mod etcd;
mod failover;
mod network;
mod once;
mod pages;
mod pooler;
mod postgres;
mod quota;
mod refusals;
mod registry;
mod rivals;
#[cfg(all(feature = "etcd-tls", feature = "postgres-tls"))]
mod secured;
mod silence;

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(future)
}

/// Connects to `PostgreSQL`. The current runtime drives the connection.
async fn connect(config: &str) -> tokio_postgres::Client {
    let connected = tokio_postgres::connect(config, tokio_postgres::NoTls).await;
    let (client, connection) = connected.unwrap();
    tokio::spawn(connection);
    client
}
