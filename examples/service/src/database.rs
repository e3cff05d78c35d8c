//! One `PostgreSQL` database is both the store of the cluster and the resource that locks protect.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use clap::Args;
use tenure::node::cluster::Postgres;
use tenure::resources::postgres;
use tokio_postgres::{Client, Config, NoTls};

#[derive(Args)]
pub(crate) struct Database {
    /// The connection string, such as "host=db user=jobs".
    #[arg(long = "database", env = "DATABASE", hide_env_values = true)]
    config: Config,
    /// The file with the password. While that is replaced, it has both, one on each line.
    #[arg(long, env)]
    password_file: Option<PathBuf>,
}

impl Database {
    pub(crate) fn store(&self, cluster: &str) -> Result<Postgres> {
        let store = Postgres::new(self.config.clone(), cluster)?;
        Ok(match &self.password_file {
            Some(file) => store.password_file(file),
            None => store,
        })
    }

    /// Opens a connection for fenced reads and writes. Like the store, it reads the file again.
    pub(crate) async fn connect(&self) -> Result<Client> {
        let Some(file) = &self.password_file else {
            return open(&self.config).await;
        };
        let passwords = fs::read_to_string(file).context("can't read PASSWORD_FILE")?;
        let mut result = Err(anyhow!("PASSWORD_FILE is empty"));
        for password in passwords.lines() {
            result = open(self.config.clone().password(password)).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

async fn open(config: &Config) -> Result<Client> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(postgres::drive(connection, drop));
    Ok(client)
}
