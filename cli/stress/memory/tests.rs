use super::*;

#[test]
fn a_status_page_is_read() {
    let page = "Name:\tx\nVmPeak:\t  9 kB\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
    let memory = Memory::parse(page).expect("both lines are there");
    assert_eq!((memory.resident, memory.peak), (1 << 20, 2 << 20));
    assert!(Memory::parse("VmRSS:\t1 kB\n").is_none());
}
