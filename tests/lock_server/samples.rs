//! The sample secrets of the manual protect nothing, so a server refuses them.

use super::options::flags;

#[test]
fn the_sample_secret_is_refused_for_a_group_that_others_can_reach() {
    let sample = ["--group-secret", "16 or more random characters"];
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("data");
    flags(&["--group", "test", "--data", data.to_str().expect("text")])
        .flags(&sample)
        .flags(&["--check", "--listen", ":0", "--open-to-anyone"])
        .exits(2, "a sample");
}

#[test]
fn the_manuals_configuration_does_not_start_before_its_secrets_are_filled_in() {
    let page = include_str!("../../docs/operators/server/groups.md");
    let sample = page
        .split("```toml\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    let directory = tempfile::tempdir().expect("a directory");
    let (file, data) = (
        directory.path().join("tenure.toml"),
        directory.path().join("data"),
    );
    let options = [("--config", &file), ("--data", &data)]
        .map(|(flag, path)| [flag, path.to_str().expect("text")]);
    let mut sample = sample.expect("it has one").to_owned();
    for placeholder in ["${GROUP_SECRET}", "${PASSWORD}"] {
        std::fs::write(&file, &sample).expect("written");
        flags(options.as_flattened()).exits(2, "placeholder");
        sample = sample.replace(placeholder, "5f0c1d9e7b3a48c2a6e1");
    }
    assert!(!sample.contains("${"));
}
