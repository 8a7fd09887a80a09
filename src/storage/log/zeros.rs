//! Bytes that were never written: a prepared file is full of them.

/// Compared in large pieces, since a start scans whole files.
const ZEROS: [u8; 4096] = [0; 4096];

/// Returns whether all bytes are zero.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|part| ZEROS.get(..part.len()) == Some(part))
}

/// Returns the length without the zeros at the end.
pub(super) fn written_len(bytes: &[u8]) -> usize {
    let mut len = bytes.len();
    while let Some(part) = bytes.get(len.saturating_sub(ZEROS.len())..len)
        && !part.is_empty()
    {
        if !is_zero(part) {
            let zeros = part.iter().rev().take_while(|byte| **byte == 0).count();
            return len - zeros;
        }
        len -= part.len();
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_bytes_are_told_from_zeros_wherever_they_are() {
        for len in [0, 1, 4095, 4096, 4097, 9000] {
            let mut bytes = vec![0; len];
            assert!(is_zero(&bytes));
            assert_eq!(written_len(&bytes), 0);
            for at in (0..len).step_by(617).chain(len.checked_sub(1)) {
                bytes[at] = 1;
                assert!(!is_zero(&bytes));
                assert_eq!(written_len(&bytes), at + 1);
                bytes[at] = 0;
            }
        }
    }
}
