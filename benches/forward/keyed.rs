//! See `main.in`.

include!("main.in");
