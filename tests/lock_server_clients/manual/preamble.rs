//! What the manual's Rust recipe takes for granted.

use std::process::Command;
use std::time::Duration;

fn write_report() {
    let mut observer = Command::new("redis-cli");
    let output = observer.args(["-p", "7379", "EXISTS", "report"]).output();
    let reply = output.expect("redis-cli is installed").stdout;
    print!("held {}", String::from_utf8_lossy(&reply));
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), rslock::LockError> {
    RECIPE(point);
    Ok(())
}
