use tenure::Locks;

#[tokio::main]
async fn main() {
    let locks = Locks::<String>::new(); // any key that is `Hash`
    let order = locks.write("orders/42").await;
    assert!(locks.try_read("orders/42").is_none());
    drop(order); // releases the key
    let _both = locks.write_all(["alice", "bob"]).await; // in any order, without a deadlock
}
