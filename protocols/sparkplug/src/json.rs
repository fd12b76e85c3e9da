//! Writes JSON within bounds on its size and its depth.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;

use crate::Error;
use crate::limits::DEPTH_MAX;

pub(crate) type Written = Result<(), Error>;

/// Commas are put where the last byte ends a value.
pub(crate) struct Json<'a> {
    out: &'a mut Vec<u8>,
    bytes_max: usize,
    depth: usize,
}

impl<'a> Json<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>, bytes_max: usize) -> Self {
        out.clear();
        Self {
            out,
            bytes_max,
            depth: 0,
        }
    }

    pub(crate) fn value(&mut self, value: &(impl Serialize + ?Sized)) -> Written {
        self.separate();
        // Writing to a vector cannot fail.
        drop(serde_json::to_writer(&mut *self.out, value));
        self.check_size(0)
    }

    /// Invalid UTF-8 is replaced: controllers send Latin-1, as in a unit of `°C`.
    pub(crate) fn text(&mut self, bytes: &[u8]) -> Written {
        self.check_size(bytes.len())?;
        self.value(&String::from_utf8_lossy(bytes))
    }

    pub(crate) fn base64(&mut self, bytes: &[u8]) -> Written {
        self.check_size(bytes.len())?;
        self.value(&BASE64.encode(bytes))
    }

    /// JSON has no numbers that are not finite, so these become Protobuf's strings for them.
    pub(crate) fn float(&mut self, number: impl Serialize + Into<f64> + Copy) -> Written {
        let wide: f64 = number.into();
        match (wide.is_finite(), wide.is_nan(), wide > 0.0) {
            (true, ..) => self.value(&number),
            (_, true, _) => self.value("NaN"),
            (.., true) => self.value("Infinity"),
            (.., false) => self.value("-Infinity"),
        }
    }

    /// Begins a member; its value is written next.
    pub(crate) fn name(&mut self, name: impl AsRef<[u8]>) -> Result<&mut Self, Error> {
        self.text(name.as_ref())?;
        self.out.push(b':');
        Ok(self)
    }

    pub(crate) fn object(&mut self, members: impl FnOnce(&mut Self) -> Written) -> Written {
        self.nested(*b"{}", members)
    }

    pub(crate) fn array<T>(
        &mut self,
        elements: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> Written,
    ) -> Written {
        self.nested(*b"[]", |json| {
            elements.into_iter().try_for_each(|one| write(json, one))
        })
    }

    fn nested(
        &mut self,
        [open, close]: [u8; 2],
        inner: impl FnOnce(&mut Self) -> Written,
    ) -> Written {
        if self.depth >= DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        self.separate();
        self.out.push(open);
        self.depth += 1;
        inner(self)?;
        self.depth -= 1;
        self.out.push(close);
        self.check_size(0)
    }

    fn separate(&mut self) {
        if self.out.last().is_some_and(|last| !b"{[:".contains(last)) {
            self.out.push(b',');
        }
    }

    fn check_size(&self, more_bytes: usize) -> Written {
        match self.out.len() + more_bytes <= self.bytes_max {
            true => Ok(()),
            false => Err(Error::TooLarge(self.bytes_max)),
        }
    }
}
