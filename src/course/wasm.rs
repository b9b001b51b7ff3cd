//! The exports of the WebAssembly module, which `worker.js` calls. Requests and responses pass through one
//! buffer that this module owns, so there are no raw pointers to dereference here.

#![allow(unsafe_code, reason = "exporting a function by name takes an unsafe attribute")]

use std::cell::RefCell;
use std::sync::Arc;

use starling_scenario::decode;
use starling_sim::Options;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Resizes the buffer, and returns its address.
#[cfg_attr(target_family = "wasm", unsafe(no_mangle))]
pub extern "C" fn buffer(length: usize) -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(length, 0);
        buffer.as_mut_ptr()
    })
}

/// Handles the request in the buffer, which is the name of a call followed by its text, and replaces it with
/// the response. Returns the response's length, negated if it is an error message.
#[cfg_attr(target_family = "wasm", unsafe(no_mangle))]
pub extern "C" fn call(name_length: usize) -> isize {
    let mut name = BUFFER.take();
    let text = name.split_off(name_length);
    let name = String::from_utf8_lossy(&name);
    let (sign, response) = match decode(text)
        .map_err(str::to_owned)
        .and_then(|text| crate::call(&name, &text, parse_seed, Arc::default()))
    {
        Ok(json) => (1, json),
        Err(message) => (-1, message),
    };
    let length = response.len() as isize;
    BUFFER.set(response.into_bytes());
    sign * length
}

/// The parser of `starling sim` is part of the binary, so the static page accepts only a seed.
fn parse_seed(line: &str) -> Result<Options, String> {
    let seed = line.trim().trim_start_matches("starling sim --seed").trim().parse();
    seed.map(Options::new).map_err(|_| {
        "enter a seed, such as 7. To use the other options of `starling sim`, run `starling lab --web`"
            .to_owned()
    })
}
