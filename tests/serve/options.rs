//! Options from flags, variables and the file.
