//! Compiles the calls of Berkeley DB, and links to the system's library.

fn main() {
    const CALLS: &str = "src/berkeley_db/calls.c";
    println!("cargo::rerun-if-changed={CALLS}");
    #[cfg(feature = "libraries")]
    {
        cc::Build::new().file(CALLS).compile("berkeley_db_calls");
        println!("cargo::rustc-link-lib=db");
    }
}
