use super::*;

const LIMITS: Limits = Limits {
    arguments: 4,
    argument: 10,
    command: 4096,
};

/// The words of a command, and its length.
type Read<'i> = Option<(Vec<&'i [u8]>, usize)>;

fn read(input: &[u8]) -> Result<Read<'_>, Malformed> {
    let mut arguments = vec![];
    let parsed = parse(input, &mut arguments, LIMITS)?;
    let words = || {
        arguments
            .iter()
            .map(|range| &input[range.clone()])
            .collect()
    };
    Ok(match parsed {
        Parsed::Command(length) => Some((words(), length)),
        Parsed::Incomplete(needed) => {
            assert!(needed > input.len(), "{input:?}");
            None
        }
    })
}

/// No prefix of a command is parsed as a command.
#[test]
fn a_command_is_read_when_it_is_whole() {
    let commands: [(&[u8], &[&[u8]]); 5] = [
        (b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n", &[b"GET", b"a"]),
        (b"*1\r\n$6\r\n\r\n$1\r\n\r\n", &[b"\r\n$1\r\n"]),
        (b"*1\r\n$0\r\n\r\n", &[b""]),
        (b"*0\r\n", &[]),
        (b"  get  a \r\n", &[b"get", b"a"]),
    ];
    for (input, words) in commands {
        for length in 0..input.len() {
            assert_eq!(read(&input[..length]), Ok(None), "{length} of {input:?}");
        }
        let more = [input, b"*1\r\n"].concat();
        assert_eq!(read(&more), Ok(Some((words.to_vec(), input.len()))));
    }
}

#[test]
fn what_is_no_command_is_refused_before_it_is_whole() {
    for (input, error) in [
        ("*5\r\n", Malformed::Arguments { max: 4 }),
        ("a b c d e\n", Malformed::Arguments { max: 4 }),
        ("*1\r\n$11\r\n", Malformed::Argument { max: 10 }),
        ("*1\r\n:1\r\n", Malformed::Expected { found: b':' }),
        ("*1\r\n$-1\r\n", Malformed::Length),
        ("*1\r\n$x\r\n", Malformed::Length),
        ("*1\r\n$1\r\nab\r\n", Malformed::Length),
        ("*99999999999999999999999", Malformed::Count),
        ("*1\rx", Malformed::Count),
    ] {
        assert_eq!(read(input.as_bytes()), Err(error), "{input:?}");
        assert!(error.to_string().starts_with("ERR "));
    }
    let long = vec![b'a'; MAX_LINE];
    assert_eq!(read(&long), Err(Malformed::Line));
}

#[test]
fn replies_are_those_of_the_version_that_was_asked_for() {
    let mut replies = Replies::default();
    replies.nil();
    replies.map(1);
    replies.text("a");
    replies.number(-2);
    replies.error("ERR two\r\nlines");
    assert_eq!(
        replies.bytes,
        b"$-1\r\n*2\r\n$1\r\na\r\n:-2\r\n-ERR two  lines\r\n"
    );
    replies.bytes.clear();
    replies.is_resp3 = true;
    replies.nil();
    replies.map(1);
    assert_eq!(replies.bytes, b"_\r\n%1\r\n");
}
