//! Unpacks gzip and zstd, and converts UTF-16 to UTF-8. Their first bytes leave no doubt.

use std::io::{self, BufRead as _, Read};

use flate2::bufread::GzDecoder;

use super::{Input, buffered};

const GZIP: &[u8] = b"\x1f\x8b\x08";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
/// `pzstd` begins with a frame that decoders skip.
const ZSTD_SKIPPED: &[u8] = b"\x50\x2a\x4d\x18";
const UTF_16_LITTLE: &[u8] = b"\xff\xfe";
const UTF_16_BIG: &[u8] = b"\xfe\xff";
const UTF_32_LITTLE: &[u8] = b"\xff\xfe\0\0";

/// Unpacking needs at most 2^27 bytes of memory, which is 128 MiB, however large the result is.
const UNPACK_WINDOW_LOG_MAX: u32 = 27;

/// How the bytes of an input differ from its text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Coding {
    /// The command that unpacks it, if it is packed.
    pub(crate) unpacker: Option<&'static str>,
    is_utf_16: bool,
}

impl Coding {
    /// Returns whether they differ at all.
    pub(crate) fn is_decoded(self) -> bool {
        self.unpacker.is_some() || self.is_utf_16
    }

    /// Returns the commands that make the text of the bytes, in order.
    pub(crate) fn commands(self) -> impl Iterator<Item = &'static str> {
        self.unpacker.into_iter().chain(self.is_utf_16.then_some("iconv -f UTF-16 -t UTF-8"))
    }
}

/// Unpacks an input, and converts it to UTF-8 if it `has_lines`.
///
/// # Errors
/// Errors of the input.
pub(crate) fn decoded(input: Input, has_lines: bool) -> io::Result<(Input, Coding)> {
    let (input, packing) = starting(input, &[GZIP, ZSTD, ZSTD_SKIPPED])?;
    let input = match packing {
        Some(GZIP) => buffered(Unpacked("gzip", Members(Some(GzDecoder::new(input))))),
        Some(_) => {
            let mut decoder = zstd::stream::read::Decoder::with_buffer(input)?;
            decoder.window_log_max(UNPACK_WINDOW_LOG_MAX)?;
            buffered(Unpacked("zstd", decoder))
        }
        None => input,
    };
    let unpacker = packing.map(|magic| if magic == GZIP { "zcat" } else { "zstdcat" });
    let coding = Coding { unpacker, is_utf_16: false };
    if !has_lines {
        return Ok((input, coding));
    }
    let (mut input, mark) = starting(input, &[UTF_32_LITTLE, UTF_16_LITTLE, UTF_16_BIG])?;
    let unit = match mark {
        Some(UTF_16_LITTLE) => u16::from_le_bytes,
        Some(UTF_16_BIG) => u16::from_be_bytes,
        _ => return Ok((input, coding)),
    };
    input.consume(UTF_16_BIG.len());
    let text = Utf16 { input, unit, rest: Vec::new(), text: io::Cursor::default() };
    Ok((buffered(text), Coding { is_utf_16: true, ..coding }))
}

/// Returns, for each line that ends with LF, whether it has a CR in its middle. Text in quotes is ignored.
pub(crate) fn inner_returns(sample: &[u8]) -> impl Iterator<Item = bool> {
    let (mut is_quoted, mut previous) = (false, b'\n');
    let mut bytes = sample.iter().filter(move |byte| {
        // Only a quote at the start of a field opens one; others are text, such as inch marks.
        let is_quote = **byte == b'"' && (is_quoted || b",;|\t\r\n\"".contains(&previous));
        previous = **byte;
        is_quoted ^= is_quote;
        is_quote || !is_quoted
    });
    std::iter::from_fn(move || {
        let (mut has_return, mut has_inner) = (false, false);
        loop {
            match bytes.next()? {
                b'\n' => return Some(has_inner),
                b'\r' => has_return = true,
                _ => has_inner = has_return,
            }
        }
    })
}

/// Returns whether the first two lines both have a CR in their middle, as after `awk` has appended a column to a file with CR LF.
pub(crate) fn has_stray_returns(sample: &[u8]) -> bool {
    inner_returns(sample).take(2).eq([true, true])
}

/// Turns the line ends of a table into LF if they are CR alone, as in files of old Macs. Returns whether they are.
///
/// # Errors
/// Errors of the input.
pub(crate) fn with_line_feeds(mut input: Input) -> io::Result<(Input, bool)> {
    if has_stray_returns(input.fill_buf()?) {
        return Ok((input, false));
    }
    let mut is_quoted = false;
    let first_ending = input.fill_buf()?.iter().skip_while(|byte| {
        is_quoted ^= **byte == b'"';
        is_quoted || !matches!(byte, b'\r' | b'\n')
    });
    // A CR at the end of the sample may be the first half of CR LF.
    if first_ending.copied().find(|byte| *byte != b'\r').is_none_or(|next| next == b'\n') {
        return Ok((input, false));
    }
    Ok((buffered(Returns(input)), true))
}

struct Returns(Input);

impl Read for Returns {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(bytes)?;
        bytes.iter_mut().take(count).filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        Ok(count)
    }
}

/// Returns the first of some marks that the input begins with. Waits for a pipe only while one could still match.
fn starting(
    mut input: Input,
    marks: &[&'static [u8]],
) -> io::Result<(Input, Option<&'static [u8]>)> {
    let is_open =
        |begin: &[u8]| marks.iter().any(|it| it.len() > begin.len() && it.starts_with(begin));
    let begin = input.fill_buf()?;
    if !begin.is_empty() && is_open(begin) {
        let mut begin = Vec::new();
        while is_open(&begin) && input.by_ref().take(1).read_to_end(&mut begin)? > 0 {}
        input = buffered(io::Cursor::new(begin).chain(input));
    }
    let begin = input.fill_buf()?;
    let found = marks.iter().copied().find(|mark| begin.starts_with(mark));
    Ok((input, found))
}

/// Reads all members of a gzip file. Unlike `MultiGzDecoder`, it accepts zeros that fill its last block.
struct Members(Option<GzDecoder<Input>>);

impl Read for Members {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let count = member.read(bytes)?;
            if count > 0 || bytes.is_empty() {
                return Ok(count);
            }
            let (rest, mut is_padded) = (member.get_mut(), false);
            while rest.fill_buf()?.first() == Some(&0) {
                rest.consume(1);
                is_padded = true;
            }
            let has_more = !rest.buffer().is_empty();
            if has_more && is_padded {
                return Err(io::Error::other("zeros between its members"));
            }
            self.0 =
                self.0.take().filter(|_| has_more).map(|done| GzDecoder::new(done.into_inner()));
        }
        Ok(0)
    }
}

/// Names the packing in the errors of its decoder.
struct Unpacked<R>(&'static str, R);

impl<R: Read> Read for Unpacked<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.1.read(bytes).map_err(|error| {
            let message = match error.to_string() {
                _ if error.raw_os_error().is_some() => return error,
                said if said.contains("too much memory") => format!(
                    "decompression needs more than {} MiB (unpack-window); use zstd -dc --long=31",
                    1 << (UNPACK_WINDOW_LOG_MAX - 20)
                ),
                said => format!("its {} data is damaged or truncated: {said}", self.0),
            };
            io::Error::new(io::ErrorKind::InvalidData, message)
        })
    }
}

/// Converts UTF-16 to UTF-8. Invalid text is an error: a replacement character would be stored without a word.
struct Utf16 {
    input: Input,
    unit: fn([u8; 2]) -> u16,
    /// The bytes of a character that is not complete yet.
    rest: Vec<u8>,
    text: io::Cursor<Vec<u8>>,
}

impl Utf16 {
    /// Converts the next bytes. Returns false at the end of the input.
    fn convert(&mut self) -> io::Result<bool> {
        let invalid =
            |why: &str| io::Error::new(io::ErrorKind::InvalidData, format!("its UTF-16 {why}"));
        let bytes = self.input.fill_buf()?;
        let count = bytes.len();
        self.rest.extend_from_slice(bytes);
        self.input.consume(count);
        let units = self.rest.as_chunks().0.iter().map(|pair| (self.unit)(*pair));
        let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
        self.rest.drain(..2 * text.encode_utf16().count());
        // The text before an error is passed on first.
        if text.is_empty() && self.rest.len() >= 4 {
            return Err(invalid("has half of a surrogate pair"));
        }
        if text.is_empty() && count == 0 {
            return if self.rest.is_empty() {
                Ok(false)
            } else {
                Err(invalid("ends inside a character"))
            };
        }
        self.text = io::Cursor::new(text.into_bytes());
        Ok(true)
    }
}

impl Read for Utf16 {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.text.fill_buf()?.is_empty() && self.convert()? {}
        self.text.read(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// A pipe that delivers one byte at a time.
    struct Drops(io::Cursor<Vec<u8>>);

    impl Read for Drops {
        fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
            (&mut self.0).take(1).read(bytes)
        }
    }

    fn text(bytes: &[u8]) -> Result<Vec<u8>, String> {
        let read = |input| {
            let mut text = Vec::new();
            decoded(input, true)
                .and_then(|(mut input, _)| input.read_to_end(&mut text))
                .map(|_| text)
        };
        let whole = io::Cursor::new(bytes.to_vec());
        let [at_once, in_drops] = [buffered(whole.clone()), buffered(Drops(whole))]
            .map(|input| read(input).map_err(|error| error.to_string()));
        assert_eq!(at_once, in_drops);
        at_once
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn every_form_gives_the_same_text_in_any_pieces() {
        let plain = "id,name\n1,Zo\u{eb} \u{1f980}\n";
        let marked = format!("\u{feff}{plain}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let two_members = [gzip(b"id,"), gzip(&plain.as_bytes()[3..]), vec![0; 9]].concat();
        let zstd = zstd::encode_all(plain.as_bytes(), 1).unwrap();
        for form in [plain.into(), gzip(&little), little, big, two_members, zstd] {
            assert_eq!(text(&form), Ok(plain.into()));
        }
        for other in [&b""[..], b"(", b"(a)\n", b"P*", b"\xff", b"\xff\xfe\0\0a\0\0\0"] {
            assert_eq!(text(other), Ok(other.into()));
        }
    }

    #[test]
    fn damage_and_a_large_window_are_errors() {
        let (gzip, zstd) = (gzip(b"a,1\n"), zstd::encode_all(&b"a,1\n"[..], 1).unwrap());
        for (bytes, why) in [
            (&gzip[..gzip.len() - 1], "gzip data is damaged or truncated"),
            (&zstd[..zstd.len() - 1], "zstd data is damaged or truncated"),
            (b"\x28\xb5\x2f\xfd\0\xa0\x01\0\0", "(unpack-window)"),
            (b"\xff\xfea\0b", "ends inside a character"),
            (b"\xff\xfea\0\x3e\xd8b\0", "half of a surrogate pair"),
        ] {
            let error = text(bytes).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
