use proptest::prelude::*;

use super::*;
use crate::limits::MAX_DEPTH;

/// Test texts use single quotes.
fn text(source: &str) -> String {
    source.replace('\'', "\"")
}

fn parse(
    source: &str,
    dependencies: &[&str],
    strictness: Strictness,
) -> Result<Schema, SchemaError> {
    let dependency = |source: &&str| Dependency {
        name: "other".to_owned(),
        text: text(source).into(),
    };
    Schema::parse(
        &text(source),
        &dependencies.iter().map(dependency).collect::<Vec<_>>(),
        strictness,
    )
}

fn schema(source: &str) -> Schema {
    parse(source, &[], Strictness::New).unwrap_or_else(|error| panic!("{source}: {error}"))
}

fn record(fields: &str) -> String {
    format!("{{'type':'record','name':'R','fields':[{fields}]}}")
}

fn logical(base: &str, name: &str) -> String {
    format!("{{'type':'{base}','name':'F','logicalType':{name}}}")
}

const LIST: &str =
    "{'type':'record','name':'List','fields':[{'name':'next','type':['null','List']}]}";

#[test]
fn canonical_and_normalized_texts() {
    let table = [
        (
            "// comment\n{'type':'boolean','doc':'dropped'}",
            "'boolean'",
            "'boolean'",
        ),
        (
            "{'y':1e2,'aliases':['a.Z','Y'],'x':{'q':1,'p':2},'symbols':['S'],'name':'b.E','type':'enum'}",
            "{'type':'enum','name':'E','namespace':'b','symbols':['S'],'y':100.0,'x':{'q':1,'p':2},'aliases':['a.Z','Y']}",
            "{'type':'enum','name':'E','namespace':'b','symbols':['S'],'x':{'p':2,'q':1},'y':100.0,'aliases':['a.Z','Y']}",
        ),
        (
            &record(
                "{'default':3,'order':'IGNORE','type':'float','name':'f'},{'name':'n','type':'double','default':'NaN'}",
            ),
            &record(
                "{'name':'f','type':'float','default':3,'order':'ignore'},{'name':'n','type':'double','default':'NaN'}",
            ),
            &record(
                "{'name':'f','type':'float','default':3.0,'order':'ignore'},{'name':'n','type':'double','default':'NaN'}",
            ),
        ),
        (
            &record("{'name':'u','type':['int','string'],'default':'second'}"),
            &record("{'name':'u','type':['int','string'],'default':'second'}"),
            &record("{'name':'u','type':['int','string']}"),
        ),
        (
            "[{'type':'array','items':'F'},{'type':'fixed','name':'F','size':1}]",
            "[{'type':'array','items':{'type':'fixed','name':'F','size':1}},'F']",
            "[{'type':'array','items':{'type':'fixed','name':'F','size':1}},'F']",
        ),
    ];
    for (source, canonical, normalized) in table {
        assert_eq!(schema(source).canonical(), text(canonical));
        assert_eq!(schema(source).normalized(), text(normalized));
    }
}

#[test]
fn normalization_puts_a_valid_logical_type_first() {
    for normalized in [
        "{'type':'int','logicalType':'date','connect.name':'d'}",
        "{'type':'long','connect.name':'d','logicalType':'date'}",
        "{'type':'bytes','logicalType':'big-decimal','a':1}",
        "{'type':'bytes','logicalType':'decimal','precision':4,'scale':2,'a':1}",
        "{'type':'bytes','logicalType':'decimal','precision':4,'a':1,'scale':0}",
        "{'type':'bytes','a':1,'logicalType':'decimal'}",
        "{'type':'fixed','name':'F','size':1,'logicalType':'decimal','precision':2,'a':1}",
        "{'type':'fixed','name':'F','size':1,'a':1,'logicalType':'decimal','precision':3}",
    ] {
        let reversed: Vec<_> = normalized.trim_matches(['{', '}']).rsplit(',').collect();
        let source = format!("{{'doc':'',{}}}", reversed.join(","));
        assert_eq!(schema(&source).normalized(), text(normalized));
    }
}

#[test]
fn referenced_types_are_names_until_they_are_resolved() {
    let inner = "{'type':'record','name':'Inner','fields':[]}";
    let plain =
        format!("{{'type':'record','name':'Plain','fields':[{{'name':'i','type':{inner}}}]}}");
    let user =
        "{'type':'record','name':'User','namespace':'a','fields':[{'name':'p','type':'Plain'}]}";
    let parsed = parse(user, &[&plain, &plain], Strictness::New).unwrap();
    assert_eq!(parsed.canonical(), text(user));
    assert_eq!(parsed.record_name().as_deref(), Some("a.User"));
    assert_eq!(
        schema(&parsed.formatted("resolved")).decode(&[]).unwrap(),
        text("{'p':{'i':{}}}")
    );

    let canonical = parse("['Inner']", &[&plain], Strictness::New)
        .unwrap()
        .canonical();
    assert_eq!(
        parse(&canonical, &[&plain], Strictness::New)
            .unwrap()
            .canonical(),
        canonical
    );
}

#[test]
fn invalid_schemas_are_refused_with_a_position() {
    // The last column shows whether a stored schema is still accepted.
    let table = [
        (
            "['int',\n 'Missing']",
            "undefined type \"Missing\" (define it, or add a reference) at line 2 column 2",
            false,
        ),
        (
            "[{'type':'map','values':'int'},{'type':'map','values':'long'}]",
            "duplicate type map",
            false,
        ),
        ("[['int']]", "another union at line 1 column 2", false),
        ("{'type':'fixed','name':'F','size':-1}", "size", false),
        (
            "{'type':'enum','name':'E','symbols':['A','A']}",
            "duplicate enum symbol",
            false,
        ),
        (&record("{'name':'a'}"), "missing attribute \"type\"", false),
        (
            &record("{'name':'a','type':'int'},{'name':'a','type':'int'}"),
            "duplicate field a",
            false,
        ),
        (
            "{'type':'enum','name':'E','symbols':['A'],'default':'B'}",
            "not one of its symbols",
            true,
        ),
        (
            "{'type':'fixed','name':'1a.F','size':1}",
            "invalid name \"1a\"",
            true,
        ),
        (&record("{'name':'a b','type':'int'}"), "invalid name", true),
        (
            &record("{'name':'a','type':'int','default':2147483648}"),
            "invalid default for field a",
            true,
        ),
        (
            &record("{'name':'a','type':'R','default':{}}"),
            "invalid default for field a",
            true,
        ),
        (
            &format!("{{'type':'array','items':[{LIST},{{'type':'map','values':{LIST}}}]}}"),
            "defined twice",
            true,
        ),
        ("long", "invalid JSON", true),
    ];
    for (source, expected, is_tolerated) in table {
        let error = parse(source, &[], Strictness::New).unwrap_err().to_string();
        assert!(
            error.contains(expected) && error.contains(" at line "),
            "{source}: {error}"
        );
        assert_eq!(
            parse(source, &[], Strictness::Stored).is_ok(),
            is_tolerated,
            "{source}"
        );
    }
}

#[test]
fn compatibility_reports_each_kind_with_its_path() {
    let int = record("{'name':'a','type':'int'}");
    let table = [
        ("'double'", "['int','float']", ""),
        ("['null','bytes']", "'string'", ""),
        (LIST, LIST, ""),
        (
            &record(
                "{'name':'b','aliases':['a'],'type':'long'},{'name':'c','type':'int','default':0}",
            ),
            &int,
            "",
        ),
        (
            "{'type':'enum','name':'x.E','symbols':['A'],'default':'A'}",
            "{'type':'enum','name':'y.E','symbols':['B']}",
            "",
        ),
        (
            "{'type':'map','values':'int'}",
            "{'type':'map','values':'long'}",
            "TYPE_MISMATCH /values",
        ),
        ("['int']", "['int','null']", "MISSING_UNION_BRANCH /1"),
        (
            "{'type':'enum','name':'E','symbols':['A']}",
            "{'type':'enum','name':'E','symbols':['B']}",
            "MISSING_ENUM_SYMBOLS /symbols",
        ),
        (
            "{'type':'fixed','name':'x.F','aliases':['G'],'size':1}",
            "{'type':'fixed','name':'G','size':2}",
            "NAME_MISMATCH /name, FIXED_SIZE_MISMATCH /size",
        ),
        (
            &format!("['null',{int}]"),
            &record(""),
            "MISSING_UNION_BRANCH /, READER_FIELD_MISSING_DEFAULT_VALUE /fields/0",
        ),
    ];
    for (reader, writer, expected) in table {
        let found = schema(reader).incompatibilities(&schema(writer), Direction::Backward);
        let found: Vec<_> = found
            .iter()
            .map(|one| format!("{} {}", one.kind, one.path))
            .collect();
        assert_eq!(found.join(", "), expected, "{reader} reading {writer}");
    }
}

#[test]
fn explanations_depend_on_the_direction() {
    let (reader, writer) = (
        schema(&record("{'name':'a','type':'int'}")),
        schema(&record("")),
    );
    let explain = |direction| {
        reader
            .incompatibilities(&writer, direction)
            .remove(0)
            .explanation
    };
    assert!(
        explain(Direction::Backward).starts_with("The field 'a' is missing from the old schema")
    );
    assert!(explain(Direction::Backward).contains("Give the field a default"));
    assert!(
        explain(Direction::Forward).starts_with("The field 'a' is missing from the new schema")
    );
}

#[test]
#[allow(clippy::too_many_lines, reason = "a table of cases")]
fn values_are_decoded_and_encoded() {
    let decimal = |attributes: &str| logical("bytes", &format!("'decimal',{attributes}"));
    let in_union = "['null','bytes']";
    let table: &[(&str, &[u8], &str)] = &[
        (
            "'long'",
            &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
            "-9223372036854775808",
        ),
        ("'float'", &0.1_f32.to_le_bytes(), "0.1"),
        ("'double'", &f64::NEG_INFINITY.to_le_bytes(), "'-Infinity'"),
        ("'float'", &f32::NAN.to_le_bytes(), "'NaN'"),
        ("'bytes'", b"no length", "'no length'"),
        (in_union, &[2, 4, 0xff, 0], "{'hex':'ff00'}"),
        (in_union, &[2, 4, 0xc3, 0xa9], "{'utf8':'é'}"),
        (in_union, &[2, 6, 0xe2, 0x82, 0xac], "'€'"),
        ("{'type':'fixed','name':'F','size':2}", &[0xff, 0], "'ff00'"),
        (
            "{'type':'map','values':['null','boolean']}",
            &[4, 2, b'z', 0, 2, b'a', 2, 1, 0],
            "{'z':null,'a':true}",
        ),
        ("['float','double','long']", &[4, 6], "3"),
        (LIST, &[2, 0], "{'next':{'next':null}}"),
        (&logical("int", "'date'"), &[1], "'1969-12-31'"),
        (
            &logical("int", "'date'"),
            &[0xfe, 0xff, 0xff, 0xff, 0x0f],
            "2147483647",
        ),
        (&logical("int", "'time-millis'"), &[4], "'00:00:00.002'"),
        (&logical("long", "'time-micros'"), &[1], "-1"),
        (
            &logical("long", "'timestamp-micros'"),
            &[1],
            "'1969-12-31T23:59:59.999999Z'",
        ),
        (
            &logical("long", "'local-timestamp-nanos'"),
            &[2],
            "'1970-01-01T00:00:00.000000001'",
        ),
        (
            &logical("fixed", "'uuid','size':16"),
            &[0xab; 16],
            "'abababab-abab-abab-abab-abababababab'",
        ),
        (
            &logical("fixed", "'duration','size':12"),
            &[1, 0, 0, 0, 2, 0, 0, 0, 0, 1, 0, 0],
            "{'months':1,'days':2,'milliseconds':256}",
        ),
        (
            &logical("fixed", "'decimal','size':3,'precision':5,'scale':3"),
            &[0xff, 0xff, 0xf9],
            "'-0.007'",
        ),
        (
            &decimal("'precision':50"),
            &[1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            "'340282366920938463463374607431768211456'",
        ),
        (
            &decimal("'precision':2000000000,'scale':2000000000"),
            &[5],
            "'5E-2000000000'",
        ),
        (&decimal("'precision':3,'scale':90000"), b"x", "'x'"),
    ];
    for (source, bytes, json) in table {
        let schema = schema(source);
        assert_eq!(schema.decode(bytes), Ok(text(json)), "{source}");
        assert_eq!(schema.validate(bytes), Ok(()), "{source}");
        assert_eq!(
            schema.encode(&text(json)).as_deref(),
            Ok(*bytes),
            "{source}"
        );
    }
}

#[test]
fn the_encoder_accepts_avro_json_and_fills_in_defaults() {
    let defaults = record(
        "{'name':'a','type':'bytes','default':'ÿ'},{'name':'b','type':['null','int'],'default':1}",
    );
    let table: &[(&str, &str, &[u8])] = &[
        ("['int','long']", "{'long':1}", &[2, 2]),
        ("['null','bytes']", "{'bytes':'ÿ'}", &[2, 2, 0xff]),
        (LIST, "{'next':{'List':{'next':null}}}", &[2, 0]),
        (
            "['null',{'type':'map','values':'int'}]",
            "{'map':1}",
            &[2, 2, 6, b'm', b'a', b'p', 2, 0],
        ),
        (&defaults, "{}", &[2, 0xff, 2, 2]),
        ("'int'", "1.0e1", &[20]),
        (
            &logical("long", "'timestamp-millis'"),
            "'1970-01-01T01:00:00.001+01:00'",
            &[2],
        ),
        (
            &logical("bytes", "'decimal','precision':4,'scale':2"),
            "1.5",
            &[0, 150],
        ),
    ];
    for (source, json, bytes) in table {
        assert_eq!(
            schema(source).encode(&text(json)).as_deref(),
            Ok(*bytes),
            "{json}"
        );
    }
}

#[test]
fn encoding_errors_name_the_field() {
    let nested = record("{'name':'a','type':['null',{'type':'array','items':'int'}]}");
    let decimal = logical("bytes", "'decimal','precision':4,'scale':2");
    let table = [
        (
            &*nested,
            "{'a':[1,2147483648]}",
            "field a[1]: expected int, but found 2147483648",
        ),
        (
            &nested,
            "{'a':true}",
            "field a: expected [null, array], but found true",
        ),
        (&nested, "{}", "field a: the field is missing"),
        (
            &nested,
            "{'a':null,'b':1}",
            "field b: the schema has no such field",
        ),
        (&decimal, "'0.001'", "scale 2"),
        (&decimal, "100", "precision 4"),
        (&decimal, "'1,5'", "a decimal"),
        ("'float'", "1e39", "expected float"),
        (
            &logical("int", "'time-millis'"),
            "'10:00:00.0001'",
            "at most 3 fractional digits",
        ),
    ];
    for (source, json, expected) in table {
        let error = schema(source).encode(&text(json)).unwrap_err().0;
        assert!(error.contains(expected), "{json}: {error}");
    }
}

#[test]
fn malformed_values_are_refused() {
    let huge = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
    let ints = "{'type':'array','items':'int'}";
    let table: &[(&str, &[u8], &str)] = &[
        (
            &record("{'name':'a','type':'string'}"),
            &huge,
            "field a: unexpected end of data",
        ),
        ("'int'", &huge, "out of range"),
        ("'int'", &[0, 0], "trailing bytes"),
        ("'long'", &[0xff; 10], "varint is too long"),
        ("'boolean'", &[2], "invalid boolean"),
        (LIST, &[4], "union index 2"),
        (ints, &[1, 4, 2, 0], "size of a block"),
        (
            "{'type':'array','items':'null'}",
            &huge,
            "exceeds the limit",
        ),
        (&record("{'name':'a','type':'R'}"), &[], "depth limit"),
    ];
    for (source, bytes, expected) in table {
        let error = schema(source).decode(bytes).unwrap_err();
        assert!(error.0.contains(expected), "{source}: {error}");
        assert_eq!(schema(source).validate(bytes), Err(error));
    }
    assert_eq!(schema(ints).decode(&[1, 2, 2, 2, 4, 0]).unwrap(), "[1,2]");
    assert_eq!(
        schema("'string'").decode(&[2, 0xff]).unwrap(),
        "\"\u{fffd}\""
    );
    assert!(schema("'string'").validate(&[2, 0xff]).is_err());
}

#[test]
fn the_deepest_schemas_and_values_fit_a_small_stack() {
    let nested = |depth| {
        (0..depth).fold("'int'".to_owned(), |inner, level| {
            format!("{{'type':'record','name':'R{level}','fields':[{{'name':'a','type':['null',{inner}]}}]}}")
        })
    };
    let run = move || {
        let deepest = schema(&nested(MAX_DEPTH));
        assert_eq!(deepest.normalized(), deepest.canonical());
        assert_eq!(
            deepest.incompatibilities(&schema(&deepest.canonical()), Direction::Backward),
            []
        );
        let bytes = [2; MAX_DEPTH + 1];
        assert_eq!(
            deepest.encode(&deepest.decode(&bytes).unwrap()).unwrap(),
            bytes
        );
        assert!(
            parse(&nested(MAX_DEPTH + 1), &[], Strictness::Stored)
                .unwrap_err()
                .to_string()
                .contains("depth limit")
        );

        let link = |index: usize| {
            format!(
                "{{'type':'record','name':'C{}','fields':[{{'name':'a','type':'C{index}'}}]}}",
                index + 1
            )
        };
        let mut chain = vec!["{'type':'fixed','name':'C0','size':1}".to_owned()];
        chain.extend((0..900).map(link));
        let long = parse(
            "'C900'",
            &chain.iter().map(String::as_str).collect::<Vec<_>>(),
            Strictness::New,
        )
        .unwrap();
        assert!(long.formatted("resolved").contains("\"C0\""));
        assert_eq!(
            long.incompatibilities(&long, Direction::Backward)[0].kind,
            "LIMIT_EXCEEDED"
        );
        chain.reverse();
        assert!(
            parse(&format!("[{}]", chain.join(",")), &[], Strictness::New)
                .unwrap_err()
                .to_string()
                .contains("depth limit")
        );
    };
    std::thread::Builder::new()
        .stack_size(2 << 20)
        .spawn(run)
        .unwrap()
        .join()
        .unwrap();
}

/// The schemas of values that are short enough to occur among random bytes.
fn small_schemas() -> impl Strategy<Value = String> {
    let leaf = prop::sample::select(vec![
        "'boolean'".to_owned(),
        "'long'".to_owned(),
        "'float'".to_owned(),
        "'string'".to_owned(),
        "'bytes'".to_owned(),
        "{'type':'fixed','name':'Two','size':2}".to_owned(),
        logical("int", "'date'"),
        logical("long", "'time-micros'"),
        logical("long", "'timestamp-millis'"),
        logical("bytes", "'decimal','precision':40,'scale':3"),
    ]);
    (leaf, 0..4).prop_map(|(leaf, container)| match container {
        0 => leaf,
        1 => format!("['null',{leaf}]"),
        2 => format!("{{'type':'array','items':{leaf}}}"),
        _ => record(&format!("{{'name':'a','type':{leaf}}}")),
    })
}

proptest! {
    #[test]
    fn every_decoded_value_can_be_encoded(source in small_schemas(), bytes in prop::collection::vec(prop_oneof![0..6_u8, any::<u8>()], 0..12)) {
        let schema = schema(&source);
        for end in 0..=bytes.len() {
            match schema.decode(&bytes[..end]) {
                Ok(json) => prop_assert_eq!(schema.decode(&schema.encode(&json).unwrap()), Ok(json)),
                Err(_) => prop_assert!(schema.validate(&bytes[..end]).is_err()),
            }
        }
    }

    #[test]
    fn a_damaged_schema_is_refused_or_has_a_stable_text(source in small_schemas(), at in any::<prop::sample::Index>(), patch in "[\\[\\]{}'.a0 é/]{0,2}") {
        let mut source = source;
        let at = at.index(source.len());
        source.replace_range(at..=at, &patch);
        if let Ok(parsed) = parse(&source, &[], Strictness::New) {
            prop_assert_eq!(schema(&parsed.canonical()).canonical(), parsed.canonical());
        }
    }
}

#[test]
fn errors_describe_logical_types() {
    let decimal = logical("bytes", "'decimal','precision':4,'scale':2");
    let (uuid, fixed) = (
        logical("string", "'uuid'"),
        logical("fixed", "'uuid','size':16"),
    );
    let optional = |branch: &str| format!("['null',{branch}]");
    let table = [
        (
            optional(&decimal),
            "'0.001'",
            "expected null or a decimal with precision 4 and scale 2",
        ),
        (optional(&uuid), "'text'", "expected null or a UUID such as"),
        (uuid.clone(), "'text'", "expected a UUID such as"),
        (
            fixed,
            "'----123e4567e89b12d3a456426614174000'",
            "expected a UUID such as",
        ),
    ];
    for (source, json, expected) in table {
        let error = schema(&source).encode(&text(json)).unwrap_err().0;
        assert!(error.contains(expected), "{json}: {error}");
    }
    let valid = text("'123E4567-e89b-12d3-a456-426614174000'");
    assert_eq!(schema(&uuid).encode(&valid).unwrap().len(), 37);
}
