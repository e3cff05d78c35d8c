use super::*;

fn read_line(line: &str) -> Result<Request, OsString> {
    read(line.split_whitespace().map(OsString::from))
}

#[test]
fn the_demo_is_the_default_and_help_is_there_for_it_too() {
    for line in ["", "demo"] {
        assert_eq!(read_line(line), Ok(Request::Demo), "{line}");
    }
    for line in [
        "--help",
        "-h",
        "help",
        "help demo",
        "demo --help",
        "demo -h",
    ] {
        assert_eq!(read_line(line), Ok(Request::Help), "{line}");
    }
    for line in ["--version", "-V"] {
        assert_eq!(read_line(line), Ok(Request::Version), "{line}");
    }
}

#[test]
fn an_argument_of_other_builds_is_refused() {
    for (line, refused) in [
        ("stress --json", "stress"),
        ("demo --resource sqlite", "--resource"),
        ("demo demo", "demo"),
    ] {
        assert_eq!(read_line(line), Err(refused.into()), "{line}");
    }
}
