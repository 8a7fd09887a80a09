//! Ordinary, correct files are loaded as they are meant, or refused with the option that settles a doubt.

use crate::{defaults::Pairs, serve::Node};

/// File name, content, options, and the stored keys and values or a part of the refusal.
type Case = (&'static str, &'static str, &'static str, Result<Pairs<'static>, &'static str>);

const NAMED: &str = "--key-column id --value-column name";
const PRICES: Pairs<'static> = &[("tea", "2"), ("milk", "3")];
const PEOPLE: Pairs<'static> = &[("7", "Ada"), ("8", "Alan")];

const CASES: &[Case] = &[
    ("plain.txt", "tea,2\nmilk,3\n", "", Ok(PRICES)),
    ("unended.txt", "tea,2\nmilk,3", "", Ok(PRICES)),
    ("crlf.csv", "tea,2\r\nmilk,3\r\n", "", Ok(PRICES)),
    ("bom.csv", "\u{feff}tea,2\nmilk,3\n", "", Ok(PRICES)),
    ("blank.txt", "tea,2\n\nmilk,3\n\n", "", Ok(PRICES)),
    ("comment.txt", "# prices, today\ntea,2\nmilk,3\n", "--comment '#'", Ok(PRICES)),
    ("equals.env", "tea=2\nmilk=3\n", "--separator =", Ok(PRICES)),
    ("tabs.tsv", "tea\t2\nmilk\t3\n", "", Ok(PRICES)),
    ("semicolon.csv", "tea;2\nmilk;3\n", "", Ok(PRICES)),
    ("sep.csv", "sep=;\r\ntea;2\r\nmilk;3\r\n", "", Ok(PRICES)),
    ("bom-sep.txt", "\u{feff}sep=;\r\ntea;2\r\nmilk;3\r\n", "", Ok(PRICES)),
    ("returns.csv", "tea,2\r\r\nmilk,3\r\r\n", "", Ok(PRICES)),
    ("quoted.txt", "\"tea\",\"2\"\n\"milk\",\"3\"\n", "", Ok(PRICES)),
    ("title.csv", "Prices\nname,price\ntea,2\nmilk,3\n", "--skip-lines 1 --header-row", Ok(PRICES)),
    ("declared.csv", "name,price\ntea,2\nmilk,3\n", "--header-row", Ok(PRICES)),
    ("skipped.csv", "name,price\ntea,2\nmilk,3\n", "--skip-lines 1", Ok(PRICES)),
    ("skip.csv", "name,price\ntea,2\nmilk,3\n", "--skip 1", Ok(PRICES)),
    ("atomic.csv", "tea,2\nmilk,3\n", "--atomic", Ok(PRICES)),
    ("json.txt", "a,{\"x\":1,\"y\":[2,3]}\n", "", Ok(&[("a", "{\"x\":1,\"y\":[2,3]}")])),
    (
        "json-tab.txt",
        "a\t{\"x\":1,\"y\":2}\n",
        "--separator '\\t'",
        Ok(&[("a", "{\"x\":1,\"y\":2}")]),
    ),
    (
        "json.tsv",
        "a\t{\"x\":\"u\",\"y\":\"v\"}\nb\t[\"p\",\"q\"]\n",
        "",
        Ok(&[("a", "{\"x\":\"u\",\"y\":\"v\"}"), ("b", "[\"p\",\"q\"]")]),
    ),
    ("commas.txt", "a,x,y,z\nb,u\n", "", Ok(&[("a", "x,y,z"), ("b", "u")])),
    ("index.txt", "a[0],x\nb{1},y\n", "", Ok(&[("a[0]", "x"), ("b{1}", "y")])),
    ("agent.txt", "a,x; y\nb,u; v\n", "", Ok(&[("a", "x; y"), ("b", "u; v")])),
    (
        "url.txt",
        "home,https://example.org/?a=1,2;b\n",
        "",
        Ok(&[("home", "https://example.org/?a=1,2;b")]),
    ),
    (
        "inch.csv",
        "tv,\"55\"\" wide\"\nbox,small\n",
        "",
        Ok(&[("tv", "55\" wide"), ("box", "small")]),
    ),
    ("lines.csv", "a,\"x\ny\"\nb,z\n", "", Ok(&[("a", "x\ny"), ("b", "z")])),
    ("empty.csv", "a,\nb,x\n", "", Ok(&[("a", ""), ("b", "x")])),
    ("repeat.txt", "a,1\na,2\n", "", Ok(&[("a", "2")])),
    (
        "formula.csv",
        "a,=1+1\nb,'=x\nc,+49 170\n",
        "",
        Ok(&[("a", "=1+1"), ("b", "'=x"), ("c", "+49 170")]),
    ),
    (
        "unicode.csv",
        "東京,日本\nKöln,Deutschland\n",
        "",
        Ok(&[("東京", "日本"), ("Köln", "Deutschland")]),
    ),
    (
        "path.tsv",
        "a\tC:\\Users\\ada\nb\tC:\\temp\n",
        "",
        Ok(&[("a", "C:\\Users\\ada"), ("b", "C:\\temp")]),
    ),
    ("escape.tsv", "a\tx\\ty\n", "--escape c", Ok(&[("a", "x\ty")])),
    ("inch.tsv", "tv\t55\" wide\n", "", Ok(&[("tv", "55\" wide")])),
    (
        "decimal.csv",
        "name;price\ntea;2,50\nmilk;3,10\n",
        "--key-column name --value-column price",
        Ok(&[("tea", "2,50"), ("milk", "3,10")]),
    ),
    (
        "dates.csv",
        "2024-01-01,5\n2024-01-02,6\n2024-01-03,7\n",
        "",
        Ok(&[("2024-01-01", "5"), ("2024-01-02", "6"), ("2024-01-03", "7")]),
    ),
    (
        "hosts.csv",
        "db,10.0.0.1\nweb,10.0.0.2\nmail,10.0.0.3\n",
        "",
        Ok(&[("db", "10.0.0.1"), ("web", "10.0.0.2"), ("mail", "10.0.0.3")]),
    ),
    (
        "dollars.csv",
        "tea,$1.50\nmilk,$2.00\nrice,$3\n",
        "",
        Ok(&[("tea", "$1.50"), ("milk", "$2.00"), ("rice", "$3")]),
    ),
    ("joined.csv", "id,name\n7,Ada\nid,name\n8,Alan\n", NAMED, Ok(PEOPLE)),
    (
        "joined-bom.csv",
        "\u{feff}id,name\r\n7,Ada\r\n\u{feff}id,name\r\n8,Alan\r\n",
        NAMED,
        Ok(PEOPLE),
    ),
    ("spaces.csv", "id, name\n7, Ada\n8, \"Alan\"\n", NAMED, Ok(PEOPLE)),
    ("case.csv", "ID,Name\n7,Ada\n8,Alan\n", NAMED, Ok(PEOPLE)),
    ("trailing.csv", "id,name,,\n7,Ada,,\n8,Alan,,\n,,,\n", "--header-row", Ok(PEOPLE)),
    ("third.csv", "7,Ada,London\n8,Alan,Wilmslow\n", "--value-column 2", Ok(PEOPLE)),
    ("same.csv", "id,name\n7,Ada\n8,Alan\n7,Ada\n", NAMED, Ok(PEOPLE)),
    (
        "last.csv",
        "id,name\n7,x\n8,Alan\n7,Ada\n",
        "--key-column id --value-column name --keep-last",
        Ok(PEOPLE),
    ),
    (
        "object.csv",
        "id,name\n7,Ada\n",
        "--key-column id",
        Ok(&[("7", "{\"id\":\"7\",\"name\":\"Ada\"}")]),
    ),
    (
        "compound.csv",
        "a,b,n\nx,y,1\nx,z,2\n",
        "--key-column a,b --value-column n",
        Ok(&[("x|y", "1"), ("x|z", "2")]),
    ),
    (
        "field.jsonl",
        "{\"id\":7}\n{\"id\":8}\n",
        "--key-field id",
        Ok(&[("7", "{\"id\":7}"), ("8", "{\"id\":8}")]),
    ),
    (
        "pairs.jsonl",
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"a\",\"value\":\"2\"}\n",
        "",
        Ok(&[("a", "2")]),
    ),
    (
        "glossary.csv",
        "key,en,de\nkey,Key,Taste\nsave,Save,Sichern\n",
        "--key-column key --value-column de",
        Ok(&[("key", "Taste"), ("save", "Sichern")]),
    ),
    (
        "glossary2.csv",
        "key,en\nkey,Key\nen,English\n",
        "--key-column key --value-column en",
        Ok(&[("key", "Key"), ("en", "English")]),
    ),
    (
        "dictionary.csv",
        "name,type,description\nid,int,Identifier\ndescription,text,Description\nname,text,Name\n",
        "--key-column name --value-column type",
        Ok(&[("id", "int"), ("description", "text"), ("name", "text")]),
    ),
    ("scan.csv", "KEY,VALUE\na,x\nb,y\n", "", Err("--header-row")),
    ("h-sep.csv", "sep=;\nname;price\ntea;2\nmilk;3\n", "", Err("--header-row")),
    ("h-date.tsv", "name\tborn\nAda\t1815-12-10\nAlan\t1912-06-23\n", "", Err("--header-row")),
    ("h-other.csv", "id,name\n7,Ada\nname,id\nAlan,8\n", NAMED, Err("separately")),
];

#[test]
#[ignore = "slow"]
fn ordinary_file_is_loaded_as_it_is_meant_or_refused_with_an_option() {
    let node = Node::start();
    for &(name, text, options, expected) in CASES {
        node.loads((name, text), options, expected);
    }
}
