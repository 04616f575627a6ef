//! Each way to write a list has its evident meaning, or causes an error or a warning.

use super::{Declaration, declare};
use dohle_base::config::load;

fn read(file: Option<(&str, &str)>, option: &str) -> Result<(Declaration, String), String> {
    let dir = tempfile::tempdir().unwrap();
    let (name, text) = file.unwrap_or(("empty.toml", ""));
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    let mut set = vec![
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer".to_owned(),
    ];
    set.extend(file.is_none().then(|| format!("declared.{option}")));
    let config = load(Some(&path), &set).map_err(|error| error.to_string())?;
    let (declaration, warnings) = Declaration::with_warnings(&config).ok().unwrap();
    Ok((declaration, warnings.concat()))
}

#[test]
fn layouts_do_not_change_the_meaning() {
    for (option, [a, b, removed]) in [
        ("users", ["a=x#1", "b=y==", "c=z"]),
        (
            "acls",
            [
                "allow User:* read,write topic/*",
                "deny User:b read group/g",
                "allow User:c all cluster",
            ],
        ),
        (
            "quotas",
            ["user=a produce=1", "client=b consume=2", "user=c produce=3"],
        ),
    ] {
        let expected = Ok((
            declare(&[&format!("{option}={a};{b}")]).unwrap(),
            String::new(),
        ));
        for text in [
            format!("{a}\r{b}\r"),
            format!("{a},\r\n{b},\r\n\x1a"),
            format!("{a}\u{200b}\n\u{feff}{b}"),
            format!("# old; \"new\n{a}\n  #{removed},{removed}\n{b}"),
            format!("[\"{a}\",\"{b}\"]"),
            format!("[\n'{a}', # first\n#'{removed}',\n'{b}',\n]"),
        ] {
            assert!(
                read(None, &format!("{option}={text}")) == expected,
                "{text:?}"
            );
        }
        let toml = |items: &str| {
            read(
                Some(("a.toml", &format!("declared.{option} = [{items}]"))),
                "",
            )
        };
        assert!(
            toml(&format!("'{a}', '#{removed}', '{b}', ''")) == expected,
            "{option}"
        );
        assert!(
            toml("") == read(None, &format!("{option}=none")),
            "{option}"
        );
        let properties = |text: String| {
            read(
                Some(("a.properties", &format!("declared.{option}={text}"))),
                "",
            )
        };
        assert!(
            properties(format!("{a};\\\n  {b}\nnode.id=1")) == expected,
            "{option}"
        );
        assert!(
            properties(format!("{a}\n{b}"))
                .err()
                .unwrap()
                .contains("backslash")
        );
        assert!(
            properties(format!("{a};\\\n#{removed};\\\n{b}"))
                .err()
                .unwrap()
                .contains("own line")
        );
    }
}

#[test]
fn lists_that_would_delete_users_or_leave_access_open_are_rejected() {
    for (option, expected) in [
        ("users=[a=hush,b=hush]", "not an array"),
        ("users={\"a\":\"hush=\"}", "not an array"),
        ("users=\"a=hush,b=hush\"", "quotation marks"),
        ("users=a=hush\n//b=hush", "own line"),
        ("quotas=\"user=a produce=1\"", "quote only names"),
        ("users=#a=hush", "has no entries"),
        ("users=a=hush\tb=hush", "must have the form"),
        ("users=a=hush\\nb=hush", "not a line break"),
        ("users=KAFKA_DECLARED_USERS=a=hush", "option's name"),
        ("acls=deny User:a* read topic/t", "literal name"),
        ("acls=deny User:a read group/g,h", "one entry per name"),
        ("acls=deny User:a read cluster", "no such operation"),
        ("acls=deny user:a read topic/t", "capital letter"),
        ("acls=deny User:a,User:b read topic/t", "one principal"),
        ("acls=deny User:a read topic/t,u", "no topic"),
        ("acls=deny User:a read topic/*.secret", "no topic"),
        (
            "acls=deny User:a read topic/t host=::ffff:10.0.0.1",
            "dotted",
        ),
    ] {
        let error = read(None, option).err().unwrap();
        assert!(
            error.contains(expected) && !error.contains("hush"),
            "{option}: {error}"
        );
    }
}

#[test]
fn only_unusual_entries_cause_a_warning() {
    for (option, expected) in [
        ("users=a=\"hush\"", "quotation marks"),
        ("users=a=hush\n;b=hush", "still applies"),
        ("users=a=hush|b=hush", "another user"),
        ("users=[\"a=hush,b=hush\"]", "ends the password"),
        ("acls=allow user:a read topic/t", "capital letter"),
        ("acls=allow User:a* read topic/t", "literal name"),
        ("acls=allow User:a read group/g,h", "one entry per name"),
        ("acls=allow User:a read cluster", "no such operation"),
        ("acls=deny Group:a read topic/t", "groups.claim.name"),
        ("users=o\u{308}=hush", "combining accent"),
        ("quotas=user=* produce=1", "write default"),
        ("quotas=user=User:a produce=1", "prefix"),
        ("quotas=ip=0::1 connections=1", "shortest form"),
        ("users=o'brien@example.com=[#\"hush,DOMAIN\\ü=hush=", ""),
        ("acls=deny \"User:CN=a #1,O=b\" read topic/subject:a/b*", ""),
    ] {
        let warning = read(None, option).unwrap().1;
        assert!(
            warning.contains(expected) && !warning.contains("hush"),
            "{option}: {warning}"
        );
        assert_eq!(
            warning.is_empty(),
            expected.is_empty(),
            "{option}: {warning}"
        );
    }
}

#[test]
fn a_misspelled_certificate_subject_or_host_is_reported() {
    for (principal, host, is_mistake) in [
        ("User:CN=a,O=b", "0.0.0.0/0", false),
        ("User:CN=a,O=b\\, Inc.", "*", false),
        ("Group:cn=a,o=b", "*", false),
        ("User:CN=a,O=b", "0.0.0.0", true),
        ("User:CN=a, O=b", "*", true),
        ("User:CN = a", "*", true),
        ("User:/O=b/CN=a", "*", true),
        ("User:cn=a,o=b", "*", true),
    ] {
        let mistake = dohle_security::access_syntax::acl_mistake(
            &principal.parse().unwrap(),
            &"all".parse().unwrap(),
            &"topic/t".parse().unwrap(),
            host,
        );
        assert_eq!(mistake.is_some(), is_mistake, "{principal} {host}");
    }
}
