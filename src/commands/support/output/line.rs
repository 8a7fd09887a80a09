//! One line of the formats `plain` and `csv`, in a buffer that is reused for each row.

use super::{
    Cell, CellView, Format, Output, TimeStyle, UnitStyle, escape_bytes, formula, one_line,
};

/// The fields of a line.
pub struct Line {
    bytes: Vec<u8>,
    has_field: bool,
    is_csv: bool,
    is_for_terminal: bool,
    escapes_formulas: bool,
    /// A field of this or an earlier line was changed, so that it is not a formula.
    pub(super) has_formula: bool,
    units: UnitStyle,
    time: TimeStyle,
}

impl Line {
    pub(super) fn new(output: &Output) -> Self {
        Self {
            bytes: Vec::new(),
            has_field: false,
            is_csv: output.options.format == Format::Csv,
            is_for_terminal: output.is_terminal,
            escapes_formulas: output.options.escapes_formulas.unwrap_or(true),
            has_formula: false,
            units: output.options.units,
            time: output.options.time,
        }
    }

    /// Returns a complete line with the fields that `add_fields` adds.
    pub(super) fn build(&mut self, add_fields: impl FnOnce(&mut Self)) -> &[u8] {
        self.bytes.clear();
        self.has_field = false;
        add_fields(self);
        if self.is_csv && self.bytes.is_empty() {
            // Readers of CSV skip empty lines.
            self.bytes.extend_from_slice(b"\"\"");
        }
        self.bytes.push(b'\n');
        &self.bytes
    }

    /// Adds any value.
    pub fn cell(&mut self, cell: &Cell) {
        match cell {
            Cell::Bytes(bytes) => self.stored(bytes),
            Cell::Number(number) => self.number(*number),
            Cell::Time(ms) => self.field(self.time.text_in(*ms, &mut [0; 24]).as_bytes()),
            Cell::Absent => self.escaped(b""),
            _ if self.is_csv => self.escaped(&cell.csv(self.time)),
            _ => self.field(cell.text(self.units, self.time).as_bytes()),
        }
    }

    /// Adds a value of a long list.
    #[inline]
    pub fn view(&mut self, view: CellView<'_>) {
        match view {
            CellView::Stored(bytes) => self.stored(bytes),
            CellView::Number(number) => self.number(number),
            CellView::Other(cell) => self.cell(&cell),
        }
    }

    /// Adds stored bytes, as [`Cell::Bytes`] would without a copy.
    pub fn stored(&mut self, bytes: &[u8]) {
        if self.is_csv {
            self.escaped(bytes);
        } else {
            self.begin_field();
            Cell::add_bytes_text(&mut self.bytes, bytes);
        }
    }

    /// Adds text that needs no further escapes in the format `plain`. Empty text is a missing value.
    pub fn escaped(&mut self, text: &[u8]) {
        if !self.is_csv {
            self.field(if text.is_empty() { b"-" } else { text });
        } else if self.escapes_formulas {
            let escaped = formula::escaped(text);
            self.has_formula |= escaped.len() != text.len();
            self.csv_field(&escaped);
        } else {
            self.csv_field(text);
        }
    }

    fn csv_field(&mut self, text: &[u8]) {
        if self.is_for_terminal {
            self.quoted(
                str::from_utf8(text).map_or_else(|_| escape_bytes(text), one_line).as_bytes(),
            );
        } else {
            self.quoted(text);
        }
    }

    /// Adds a count, an ID or an offset.
    pub fn number(&mut self, number: u64) {
        self.field(itoa::Buffer::new().format(number).as_bytes());
    }

    /// Adds a field of CSV, in quotes if RFC 4180 requires them.
    fn quoted(&mut self, text: &[u8]) {
        // Without an early exit, each instruction checks many bytes.
        let is_special = |byte| matches!(byte, b',' | b'"' | b'\r' | b'\n');
        // A reader would take U+FEFF at the start of a line for a byte order mark.
        if text.iter().fold(0, |found, byte| found | u8::from(is_special(*byte))) == 0
            && !text.starts_with("\u{feff}".as_bytes())
        {
            return self.field(text);
        }
        self.field(b"\"");
        // Stored JSON has a quote every few bytes, so a copy of each part would cost more than this loop without branches.
        let mut buffer = [0; 256 + 1];
        #[expect(clippy::indexing_slicing, reason = "the buffer has room for any u8")]
        for piece in text.chunks(127) {
            let mut end = 0_u8;
            for byte in piece {
                buffer[usize::from(end)..][..2].copy_from_slice(&[*byte, b'"']);
                end = end.wrapping_add(1 + u8::from(*byte == b'"'));
            }
            self.bytes.extend_from_slice(&buffer[..usize::from(end)]);
        }
        self.bytes.push(b'"');
    }

    fn field(&mut self, text: &[u8]) {
        self.begin_field();
        self.bytes.extend_from_slice(text);
    }

    fn begin_field(&mut self) {
        if std::mem::replace(&mut self.has_field, true) {
            self.bytes.push(if self.is_csv { b',' } else { b'\t' });
        }
    }
}
