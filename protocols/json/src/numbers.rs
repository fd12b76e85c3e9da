//! The numbers of a payload under their paths, for plots.

use crate::reader::{Parsed, Reader, number_of, text_of};

/// A finite number of a payload, or a string that spells one.
#[derive(Clone, Copy, Debug)]
pub struct Number<'a> {
    /// Such as `motor.rpm` or `values.0`. That of a bare number is empty.
    pub path: &'a [u8],
    /// Whether the path leads through an array.
    pub is_in_array: bool,
    /// Whether it is written as a string, such as `"23"`.
    pub is_quoted: bool,
    /// The number.
    pub value: f64,
}

/// Calls `visit` with each finite number. An error may follow some calls.
pub fn for_each_number(payload: &[u8], visit: &mut dyn FnMut(Number<'_>)) -> Parsed {
    let path = Vec::new();
    let mut walk = Walk { path, visit };
    Reader::new(payload).documents(|reader| walk.read_value(reader, false))
}

struct Walk<'a> {
    /// With a dot before each name.
    path: Vec<u8>,
    visit: &'a mut dyn FnMut(Number<'_>),
}

impl Walk<'_> {
    fn read_value(&mut self, reader: &mut Reader<'_>, is_in_array: bool) -> Parsed {
        match reader.peek() {
            Some(b'{') => reader.members(|reader, name| {
                self.read_child(reader, name.decoded(&mut Vec::new()), is_in_array)
            }),
            Some(b'[') => {
                let mut count = 0_usize;
                reader.elements(|reader| {
                    count += 1;
                    self.read_child(reader, (count - 1).to_string().as_bytes(), true)
                })
            }
            _ => {
                let range = reader.span(Reader::scalar)?;
                let scalar = reader.slice(range);
                if let Some(value) = number_of(text_of(scalar, &mut Vec::new())) {
                    let path = self.path.get(1..).unwrap_or_default();
                    (self.visit)(Number {
                        path,
                        is_in_array,
                        is_quoted: scalar.starts_with(b"\""),
                        value,
                    });
                }
                Ok(())
            }
        }
    }

    fn read_child(&mut self, reader: &mut Reader<'_>, name: &[u8], is_in_array: bool) -> Parsed {
        let parent_length = self.path.len();
        self.path.push(b'.');
        self.path.extend_from_slice(name);
        self.read_value(reader, is_in_array)?;
        self.path.truncate(parent_length);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::for_each_number;

    #[test]
    fn a_failed_measurement_costs_no_other_number() {
        let payload = br#"{"t":NaN,"u":[+Inf,NAN,-nan(ind),ovf,Infinity],
            "a":{"b":[-inf,2.5],"s":"7","n":"nan","w":"7 bar"},"x y":-1}"#;
        let mut found = Vec::new();
        let parsed = for_each_number(payload, &mut |number| {
            let text = format!("{}={}", number.path.escape_ascii(), number.value);
            found.push((text, number.is_in_array, number.is_quoted));
        });
        assert_eq!(parsed, Ok(()));
        let expected = [
            ("a.b.1=2.5".to_owned(), true, false),
            ("a.s=7".to_owned(), false, true),
            ("x y=-1".to_owned(), false, false),
        ];
        assert_eq!(found, expected);
    }
}
