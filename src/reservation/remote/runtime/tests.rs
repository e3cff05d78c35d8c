use tokio::runtime::Builder;

use super::*;

#[test]
fn a_call_from_inside_a_runtime_is_answered_and_neither_panics() {
    let answer = || block_on(|| async { Ok(Handle::current().runtime_flavor()) });
    let outside = answer().unwrap();
    for mut kind in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let inside = kind.build().unwrap().block_on(async { answer() });
        assert_eq!(inside.as_ref(), Ok(&outside));
    }
}
