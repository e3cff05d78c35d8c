use tenure::server::{Server, Storage};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = Server::builder(Storage::directory("locks")).listen(([127, 0, 0, 1], 0));
    let server = builder.password("a long password").start().await?;
    println!("listening on {}", server.local_addr());
    tokio::signal::ctrl_c().await?;
    Ok(server.shutdown().await?)
}
