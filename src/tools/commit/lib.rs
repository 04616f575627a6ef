//! Finds the commit that the `dohle` binary is built from: in `DOHLE_COMMIT`, in a `git archive`, or in a checkout, in this order.
//!
//! This is a macro so that a new commit recompiles only `main.rs`. A build script would also recompile the library and its tests.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use proc_macro::TokenStream;

const VARIABLE: &str = "DOHLE_COMMIT";
/// See `.gitattributes`.
const ARCHIVE_FILE: &str = "src/tools/commit/archive.txt";

/// Expands to an `Option<&str>`. The calling package must be at the root of the repository.
#[proc_macro]
pub fn commit(_input: TokenStream) -> TokenStream {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let code = expansion(&root, &env::var(VARIABLE).unwrap_or_default());
    code.parse().unwrap_or_default()
}

fn expansion(root: &Path, variable: &str) -> String {
    let mut inputs = vec![root.join(ARCHIVE_FILE)];
    let archived = fs::read_to_string(root.join(ARCHIVE_FILE)).unwrap_or_default();
    let commit = match variable {
        "" if is_hash(archived.trim()) => Some(archived.trim().to_owned()),
        "" => checked_out(root, &mut inputs),
        hash if is_hash(hash) => Some(hash.to_owned()),
        _ => {
            return format!(
                "compile_error!(\"{VARIABLE} must be a commit hash of 7 to 64 digits\")"
            );
        }
    };
    // The unnamed constants make Cargo watch the inputs. They are not part of the binary.
    let mut code = format!("const _: Option<&str> = option_env!({VARIABLE:?});");
    let readable = inputs.iter().filter(|path| fs::File::open(path).is_ok());
    for path in readable.filter_map(|path| path.to_str()) {
        code += &format!("const _: &[u8] = include_bytes!({path:?});");
    }
    format!("{{ {code} {commit:?} }}")
}

fn is_hash(text: &str) -> bool {
    (7..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns `HEAD`, and adds the files that change with it to `inputs`. Ignores a repository that only contains `root`.
fn checked_out(root: &Path, inputs: &mut Vec<PathBuf>) -> Option<String> {
    if !git(root, &["rev-parse", "--show-prefix"])?.is_empty() {
        return None;
    }
    let path_of =
        |name: &str| git(root, &["rev-parse", "--git-path", name]).map(|path| root.join(path));
    let branch = git(root, &["rev-parse", "--symbolic-full-name", "HEAD"])?;
    let mut names = vec!["HEAD", branch.as_str(), "reftable/tables.list"];
    // A packed branch has no file until its next commit, and Cargo cannot watch a missing file.
    if !path_of(&branch)?.exists() {
        names.extend(["packed-refs", "logs/HEAD", "index"]);
    }
    inputs.extend(names.into_iter().filter_map(path_of));
    git(root, &["rev-parse", "HEAD"])
}

fn git(dir: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // In a hook, these variables select the hook's repository.
    for name in [
        "GIT_DIR",
        "GIT_COMMON_DIR",
        "GIT_WORK_TREE",
        "GIT_INDEX_FILE",
    ] {
        command.env_remove(name);
    }
    let output = command.current_dir(dir).args(arguments).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    output.status.success().then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_takes_precedence_over_an_archive() {
        let dir = tempfile::tempdir().unwrap();
        let (root, file) = (dir.path(), dir.path().join(ARCHIVE_FILE));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "$Format:%H$\n").unwrap();
        assert!(expansion(root, "").ends_with("None }"));
        fs::write(&file, "1111111\n").unwrap();
        assert!(expansion(root, "").contains("Some(\"1111111\")"));
        assert!(expansion(root, "2222222").contains("Some(\"2222222\")"));
        assert!(expansion(root, "main").starts_with("compile_error!"));
    }

    #[test]
    fn only_the_top_of_a_checkout_has_its_commit() {
        let dir = tempfile::tempdir().unwrap();
        let (root, copy) = (dir.path(), dir.path().join("vendor"));
        // Building dohle does not require Git.
        if git(root, &["init"]).is_none() {
            return;
        }
        let line = "-c user.name=a -c user.email=a@example.com commit --allow-empty --no-gpg-sign --no-verify -m a";
        git(root, &Vec::from_iter(line.split(' '))).unwrap();
        let code = expansion(root, "");
        assert!(
            code.contains(&git(root, &["rev-parse", "HEAD"]).unwrap())
                && code.contains(".git/HEAD")
        );
        fs::create_dir(&copy).unwrap();
        assert!(expansion(&copy, "").ends_with("None }"));
    }
}
