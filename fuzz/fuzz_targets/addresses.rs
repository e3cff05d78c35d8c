//! Any text as an address, and as the password in a URL or a connection string. No name is
//! resolved.
//!
//! `bash .ci/fuzz 60 addresses`

#![no_main]

use libfuzzer_sys::fuzz_target;
use tenure::redact::redact;
use tenure::server::syntax::{Address, Host};

fuzz_target!(|text: &str| {
    // A host reads the same with a port, as a node announces it.
    if let Ok(Address { host, .. }) = text.parse()
        && let Host::Named(name) = &host
    {
        let announced = format!("{name}:7379").parse();
        let port = Some(7379);
        assert_eq!(announced, Ok(Address { host, port }));
    }
    let _ = redact(text);
    let password = format!("hunter2{text}hunter2");
    for value in [
        format!("postgres://ann:{password}@host/locks"),
        format!("postgres://ann@host/locks?password={password}"),
        format!("ann:{password}@host:1"),
        format!("host=host password={password}"),
    ] {
        assert!(!redact(&value).contains("hunter2"), "{value}");
    }
});
