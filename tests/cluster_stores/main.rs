//! Members that share shards through a store, in real time. `suite` runs on every store; the other files use `Memory`.

mod chaos;
mod failures;
mod file;
mod file_streams;
mod forwarding;
mod hooks;
mod journals;
mod kills;
mod members;
mod placement;
mod relay;

mod memory {
    tenure_test_support::store_tests!(tenure::node::cluster::Memory);
}
