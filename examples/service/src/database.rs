//! One `PostgreSQL` database is both the store of the cluster and the resource that locks protect.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use tenure::node::cluster::Postgres;
use tenure::resources::postgres;
use tokio_postgres::{Client, Config, NoTls};

#[derive(Args)]
pub(crate) struct Database {
    /// The connection string, such as "host=db user=jobs".
    #[arg(long = "database", env = "DATABASE", hide_env_values = true)]
    config: Config,
    /// The file with the password. It is read for each connection, so it can change.
    #[arg(long, env)]
    password_file: Option<PathBuf>,
}

impl Database {
    pub(crate) fn store(&self, cluster: &str) -> Result<Postgres> {
        Ok(Postgres::new(self.config()?, cluster)?)
    }

    /// Opens a connection for fenced reads and writes.
    pub(crate) async fn connect(&self) -> Result<Client> {
        let (client, connection) = self.config()?.connect(NoTls).await?;
        tokio::spawn(postgres::drive(connection, drop));
        Ok(client)
    }

    fn config(&self) -> Result<Config> {
        let mut config = self.config.clone();
        if let Some(file) = &self.password_file {
            let password = fs::read_to_string(file).context("can't read PASSWORD_FILE")?;
            config.password(password.trim());
        }
        Ok(config)
    }
}
