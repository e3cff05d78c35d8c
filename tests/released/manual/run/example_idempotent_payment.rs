//! A payment that clients ask for again and again, and that is made once. The database keeps its
//! outcome in the transaction that moves the money. A first attempt crashes half-way, and the next
//! caller continues with a higher token.

use std::error::Error;
use std::panic;
use std::thread;
use std::time::Duration;

use rusqlite::Connection;
use tenure::recipes::{Once, once};
use tenure::{Fenced, LockManager};

type Failure = Box<dyn Error + Send + Sync>;

const SHOP: &str = "\
CREATE TABLE accounts (owner TEXT PRIMARY KEY, balance INTEGER);
INSERT INTO accounts VALUES ('alice', 500), ('shop', 0);";

fn main() -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let open = || -> Result<Connection, rusqlite::Error> {
        let database = Connection::open(directory.path().join("shop.db"))?;
        database.busy_timeout(Duration::from_secs(5))?;
        Ok(database)
    };
    open()?.execute_batch(once::sqlite::CREATE_TABLE)?;
    open()?.execute_batch(SHOP)?;

    let payments = Once::<String>::new(&LockManager::new(), "payments", Duration::from_secs(10));
    // The bank is another system, out of reach of the transaction. It refuses lower tokens than it
    // has seen.
    let bank = Fenced::new(vec![]);
    let pay = |client: u32, crashes: bool| -> Result<String, Failure> {
        let receipt = payments.run_in_sqlite(&mut open()?, "order 42", |transaction, lease| {
            println!("client {client} pays, with token {}", lease.token());
            bank.write(lease.token(), |orders| orders.push(client))?;
            let take = "UPDATE accounts SET balance = balance - 100 WHERE owner = 'alice'";
            transaction.execute(take, [])?;
            assert!(!crashes, "client {client} crashes");
            let give = "UPDATE accounts SET balance = balance + 100 WHERE owner = 'shop'";
            transaction.execute(give, [])?;
            Ok::<_, Failure>(format!("receipt of client {client}"))
        });
        receipt.map_err(|error| error.to_string().into())
    };

    let crashed = panic::catch_unwind(panic::AssertUnwindSafe(|| pay(1, true)));
    assert!(crashed.is_err());
    thread::scope(|scope| {
        for client in 2..=5 {
            let pay = &pay;
            scope.spawn(move || println!("client {client} has: {:?}", pay(client, false)));
        }
    });
    let balance = "SELECT group_concat(owner || ' ' || balance, ', ') FROM accounts";
    let balance: String = open()?.query_row(balance, [], |row| row.get(0))?;
    println!("{balance}");
    println!(
        "the bank was asked by clients {:?}",
        bank.read(Clone::clone)
    );
    assert_eq!(balance, "alice 400, shop 100");
    Ok(())
}
