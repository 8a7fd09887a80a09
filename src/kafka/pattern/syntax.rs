//! Translates a pattern of RE2/J into one of `regex-lite` that matches the same names of topics.
//!
//! A name has only 65 different characters, so every class becomes a list of those, and no tables of Unicode are needed.

use std::collections::BTreeSet;

/// The highest count of a repetition in RE2.
const REPEATS_MAX: u32 = 1000;
/// The characters of names.
const ALPHABET: &str = "-.0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz";
/// The categories and scripts of Unicode that RE2/J knows, and that have none of those characters.
const FOREIGN: &str = "C Cc Cf Co Cs Lm Lo Lt M Mc Me Mn Nl No Pe Pf Pi Ps S Sc Sk Sm So Z Zl Zp Zs \
    Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid Canadian_Aboriginal \
    Carian Cham Cherokee Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari Egyptian_Hieroglyphs Ethiopic Georgian \
    Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana Imperial_Aramaic Inherited \
    Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Lepcha \
    Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki \
    Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya Osmanya Phags_Pa Phoenician Rejang Runic Samaritan \
    Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu \
    Thaana Thai Tibetan Tifinagh Ugaritic Unknown Vai Yi";

/// Characters of names, each as the bit of its code.
type Set = u128;
type Test = fn(char) -> bool;
type Result<T> = std::result::Result<T, String>;

/// What a repetition would repeat.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Last {
    Nothing,
    Item,
    Repetition,
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
    ignores_case: bool,
    /// The value of `ignores_case` outside of each open group.
    open: Vec<bool>,
    names: BTreeSet<&'a str>,
    last: Last,
}

/// Returns the translation, whose parentheses are balanced, or what is wrong with the pattern.
pub(super) fn translate(pattern: &str) -> Result<String> {
    let mut translator = Translator {
        rest: pattern,
        out: String::new(),
        ignores_case: false,
        open: Vec::new(),
        names: BTreeSet::new(),
        last: Last::Nothing,
    };
    while !translator.rest.is_empty() {
        let at = pattern.len() - translator.rest.len();
        translator.item().map_err(|why| format!("{why} at byte {at}"))?;
    }
    if translator.open.is_empty() {
        Ok(translator.out)
    } else {
        Err("missing closing )".to_owned())
    }
}

impl<'a> Translator<'a> {
    fn take(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    fn take_char(&mut self) -> Result<char> {
        let mut chars = self.rest.chars();
        let next = chars.next().ok_or("unexpected end")?;
        self.rest = chars.as_str();
        Ok(next)
    }

    /// Takes the text up to `end`, and `end` itself.
    fn take_until(&mut self, end: &str) -> Result<&'a str> {
        let (text, rest) =
            self.rest.split_once(end).ok_or_else(|| format!("missing closing {end}"))?;
        self.rest = rest;
        Ok(text)
    }

    fn push(&mut self, text: &str, last: Last) {
        self.out.push_str(text);
        self.last = last;
    }

    fn push_set(&mut self, set: Set) {
        // No name has a slash, and a class must not be empty.
        let members = ALPHABET.chars().filter(|c| set >> u32::from(*c) & 1 == 1).chain(['/']);
        self.out.push('[');
        self.out.extend(members);
        self.push("]", Last::Item);
    }

    /// Returns the characters that pass a test, in either case if the flag `i` is set.
    fn set(&self, test: impl Fn(char) -> bool) -> Set {
        let passes = |c: &char| {
            test(*c)
                || (self.ignores_case
                    && (test(c.to_ascii_lowercase()) || test(c.to_ascii_uppercase())))
        };
        ALPHABET.chars().filter(passes).fold(0, |set, c| set | 1 << u32::from(c))
    }

    fn item(&mut self) -> Result<()> {
        if let Some(counts) = self.repetition()? {
            if self.last != Last::Item {
                return Err("a repetition of nothing, or of a repetition".to_owned());
            }
            // Whether it is greedy does not change what matches.
            self.take("?");
            self.push(&counts, Last::Repetition);
        } else if self.take("(") {
            self.group()?;
        } else if self.take(")") {
            self.ignores_case = self.open.pop().ok_or("unexpected )")?;
            self.push(")", Last::Item);
        } else if self.take("|") {
            self.push("|", Last::Nothing);
        } else if let Some(same) =
            [".", "^", "$", r"\A", r"\z", r"\b", r"\B"].iter().find(|one| self.take(one))
        {
            self.push(&format!("(?:{same})"), Last::Item);
        } else if self.take(r"\Q") {
            let quoted = self.take_until(r"\E").unwrap_or_else(|_| std::mem::take(&mut self.rest));
            self.end_repetition();
            quoted.chars().for_each(|literal| self.push_set(self.set(|c| c == literal)));
        } else {
            let set = if self.take("[") {
                self.class()?
            } else if let Some(set) = self.escaped_class()? {
                set
            } else {
                let literal = self.literal()?;
                self.set(|c| c == literal)
            };
            self.push_set(set);
        }
        Ok(())
    }

    /// RE2 repeats a repetition if anything stands between the two, even flags.
    fn end_repetition(&mut self) {
        if self.last == Last::Repetition {
            self.last = Last::Item;
        }
    }

    /// Takes a repetition, and returns it with counts. A brace that begins none is a literal.
    fn repetition(&mut self) -> Result<Option<String>> {
        let signs = [("*", "{0,}"), ("+", "{1,}"), ("?", "{0,1}")];
        if let Some((_, counts)) = signs.into_iter().find(|(sign, _)| self.take(sign)) {
            return Ok(Some(counts.to_owned()));
        }
        let Some(inside) = self.rest.strip_prefix('{') else { return Ok(None) };
        let rest = inside.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
        let counts = inside.strip_suffix(rest).unwrap_or_default();
        let (least, most) = counts.split_once(',').unwrap_or((counts, ""));
        let count = |text: &str| {
            let is_count = text == "0" || (text.starts_with(|c| c > '0') && !text.contains(','));
            is_count.then(|| text.parse().unwrap_or(u32::MAX))
        };
        let most = if most.is_empty() { least } else { most };
        let (Some(least), Some(most), Some(rest)) =
            (count(least), count(most), rest.strip_prefix('}'))
        else {
            return Ok(None);
        };
        if least > most || most > REPEATS_MAX {
            return Err(format!(
                "repetition counts that are in the wrong order, or exceed {REPEATS_MAX},"
            ));
        }
        self.rest = rest;
        Ok(Some(format!("{{{counts}}}")))
    }

    /// Reads what follows an opening parenthesis: a name, flags or nothing.
    fn group(&mut self) -> Result<()> {
        let outside = self.ignores_case;
        if self.take("?P<") || self.take("?<") {
            let name = self.take_until(">")?;
            if name.is_empty() || !name.chars().all(is_word) || !self.names.insert(name) {
                return Err("an invalid or repeated name of a group".to_owned());
            }
        } else if self.take("?") {
            let (mut is_on, mut lacks_flag) = (true, false);
            loop {
                match self.take_char()? {
                    'i' => (self.ignores_case, lacks_flag) = (is_on, false),
                    // These concern line ends and greed.
                    'm' | 's' | 'U' => lacks_flag = false,
                    '-' if is_on => (is_on, lacks_flag) = (false, true),
                    ':' if !lacks_flag => break,
                    ')' if !lacks_flag => {
                        self.end_repetition();
                        return Ok(());
                    }
                    _ => return Err("a look-around or an unknown flag".to_owned()),
                }
            }
        }
        self.open.push(outside);
        self.push("(?:", Last::Nothing);
        Ok(())
    }

    /// Reads what follows an opening bracket.
    fn class(&mut self) -> Result<Set> {
        let (is_negated, mut set, mut is_first) = (self.take("^"), 0, true);
        while std::mem::take(&mut is_first) || !self.take("]") {
            if self.rest.is_empty() {
                return Err("missing closing ]".to_owned());
            }
            set |= if self.rest.starts_with("[:") && self.rest.contains(":]") {
                self.take("[:");
                let name = self.take_until(":]")?;
                self.named(name, posix_class)?
            } else if let Some(set) = self.escaped_class()? {
                set
            } else {
                let first = self.literal()?;
                let is_range = !self.rest.starts_with("-]") && self.take("-");
                let last = if is_range { self.literal()? } else { first };
                if last < first {
                    return Err("a range that ends before it begins".to_owned());
                }
                self.set(|c| (first..=last).contains(&c))
            };
        }
        Ok(if is_negated { !set } else { set })
    }

    /// Takes a class such as `\d` or `\p{L}`.
    fn escaped_class(&mut self) -> Result<Option<Set>> {
        let Some(&[b'\\', letter]) = self.rest.as_bytes().first_chunk() else { return Ok(None) };
        let name = match letter.to_ascii_lowercase() {
            b'd' => Some("digit"),
            b's' => Some("space"),
            b'w' => Some("word"),
            b'p' => None,
            _ => return Ok(None),
        };
        self.rest = self.rest.get(2..).unwrap_or_default();
        let set = match name {
            Some(name) => self.named(name, posix_class)?,
            None => {
                let name = match self.take_char()? {
                    '{' => self.take_until("}")?.to_owned(),
                    letter => letter.to_string(),
                };
                self.named(&name, unicode_class)?
            }
        };
        Ok(Some(if letter.is_ascii_uppercase() { !set } else { set }))
    }

    /// Returns the class with a name, which a caret before it negates.
    fn named(&self, name: &str, find: fn(&str) -> Option<Test>) -> Result<Set> {
        let negated = name.strip_prefix('^');
        let test =
            find(negated.unwrap_or(name)).ok_or_else(|| format!("the unknown class '{name}'"))?;
        Ok(if negated.is_some() { !self.set(test) } else { self.set(test) })
    }

    /// Takes one character, which may be escaped.
    fn literal(&mut self) -> Result<char> {
        if !self.take("\\") {
            return self.take_char();
        }
        let is_octal = |c: char| c.is_digit(8);
        let code = match self.take_char()? {
            // One other digit alone would be a backreference.
            first @ '0'..='7' if first == '0' || self.rest.starts_with(is_octal) => {
                let mut digits = first.to_string();
                while digits.len() < 3 && self.rest.starts_with(is_octal) {
                    digits.push(self.take_char()?);
                }
                u32::from_str_radix(&digits, 8).ok()
            }
            'x' => {
                let digits = match self.take_char()? {
                    '{' => self.take_until("}")?.to_owned(),
                    first => String::from_iter([first, self.take_char()?]),
                };
                u32::from_str_radix(&digits, 16).ok().filter(|_| !digits.starts_with('+'))
            }
            'a' => Some(7),
            't' => Some(9),
            'n' => Some(10),
            'v' => Some(11),
            'f' => Some(12),
            'r' => Some(13),
            other => (!other.is_ascii_alphanumeric()).then_some(other.into()),
        };
        code.and_then(char::from_u32).ok_or_else(|| "an invalid escape sequence".to_owned())
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The test is right only for the characters of names.
fn posix_class(name: &str) -> Option<Test> {
    Some(match name {
        "alnum" => char::is_alphanumeric,
        "alpha" => char::is_alphabetic,
        "digit" => char::is_numeric,
        "lower" => char::is_lowercase,
        "upper" => char::is_uppercase,
        "word" => is_word,
        "xdigit" => |c| c.is_ascii_hexdigit(),
        "punct" => |c| c.is_ascii_punctuation(),
        "ascii" | "graph" | "print" => |_| true,
        "blank" | "cntrl" | "space" => |_| false,
        _ => return None,
    })
}

/// The test is right only for the characters of names.
fn unicode_class(name: &str) -> Option<Test> {
    Some(match name {
        "Any" => |_| true,
        "L" | "Latin" => char::is_alphabetic,
        "Ll" => char::is_lowercase,
        "Lu" => char::is_uppercase,
        "N" | "Nd" => char::is_numeric,
        "P" => |c| c.is_ascii_punctuation(),
        "Pc" => |c| c == '_',
        "Pd" => |c| c == '-',
        "Po" => |c| c == '.',
        "Common" => |c| !c.is_alphabetic(),
        _ if FOREIGN.split(' ').any(|known| known == name) => |_| false,
        _ => return None,
    })
}
