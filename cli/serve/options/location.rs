//! Keeps a restart from another working directory from beginning without its locks.
//!
//! For each relative path that a user's servers have used, such as the default, a file in
//! `~/.local/state/tenure` lists the absolute ones. A relative directory is created only if none of
//! those has data, and if it can be listed. One that has data is always used.

use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};
use std::{env, fs};

use super::declaration::Options;
use super::error::Error;
use super::storage::TOKENS;

/// It ends each path of a list, and is part of none.
const END: &str = "\0\n";

/// Makes the data directory absolute, or refuses it. A check or a repair writes nothing here.
pub(crate) fn locate_data(options: &mut Options) -> Result<(), Error> {
    if !options.uses_data() || options.data.is_absolute() {
        return Ok(());
    }
    let refuse = |cause| Error::invalid("--data", cause);
    let here = std::path::absolute(&options.data).map_err(|error| refuse(error.to_string()))?;
    let list = list_of(&options.data);
    let text = list.as_ref().and_then(|list| fs::read_to_string(list).ok());
    let known: Vec<&str> = text
        .iter()
        .flat_map(|text| text.split_terminator(END))
        .collect();
    let is_new = !here.join(TOKENS).exists();
    let shown = here.to_string_lossy();
    if is_new && let Some(former) = known.iter().find(|path| may_have_data(path)) {
        return Err(refuse(format!(
            "a server has kept its locks in {former}, and this working directory has none. To \
             restart that server, give --data {former}. For another one, give an absolute path, \
             such as --data {shown}"
        )));
    }
    if !options.check && options.repair.is_none() && !known.contains(&&*shown) {
        let added = list
            .ok_or(io::ErrorKind::NotFound.into())
            .and_then(|list| add(&list, &shown));
        if is_new && let Err(error) = added {
            return Err(refuse(format!(
                "a restart from another working directory would lose the locks, since \
                 ~/.local/state/tenure can't be written ({error}): give an absolute path, such as \
                 --data {shown}"
            )));
        }
    }
    options.data = here;
    Ok(())
}

/// The file for a relative path. It depends on no other variable than the home directory, since a
/// shell and a service manager would differ in those.
fn list_of(relative: &Path) -> Option<PathBuf> {
    let parts = relative
        .components()
        .filter(|part| *part != Component::CurDir);
    let name = sha1_smol::Sha1::from(parts.collect::<PathBuf>().as_os_str().as_encoded_bytes());
    let home = env::home_dir().filter(|home| home.is_absolute())?;
    Some(home.join(format!(".local/state/tenure/directories-{}", name.digest())))
}

/// Also true if the directory can't be read, or if its path is not text.
fn may_have_data(directory: &str) -> bool {
    let found = Path::new(directory).join(TOKENS).try_exists();
    !matches!(found, Ok(false)) || directory.contains(char::REPLACEMENT_CHARACTER)
}

fn add(list: &Path, directory: &str) -> io::Result<()> {
    fs::create_dir_all(list.parent().unwrap_or(list))?;
    let mut file = fs::File::options().create(true).append(true).open(list)?;
    file.write_all(format!("{directory}{END}").as_bytes())?;
    file.sync_all()
}
