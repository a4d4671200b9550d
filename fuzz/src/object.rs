//! Key files, encrypted backup files, and the objects of a backup: real ones, patched, with a recomputed checksum.

use conure_storage::storage::encryption::Keyring;
use conure_storage::storage::encryption::object::{Object, seal};
use conure_storage::storage::encryption::stream::Decryptor;

use super::patch::patches;

pub fn decode(input: &[u8]) {
    let _ = Keyring::parse(input, || [0; 32]);
    let keys = Keyring::parse(&[b'a'; 64], || [0; 32]).expect("the key is valid");
    let _ = Decryptor::new(input, keys.clone()).verify_checksums();
    let body = b"a compressible body, ".repeat(9);
    for sealing_keys in [&Keyring::default(), &keys] {
        let mut bytes = seal("", "label", &body, sealing_keys).to_vec();
        bytes.truncate(bytes.len() - 4);
        for patch in patches(input) {
            patch.apply(&mut bytes);
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        if let Ok(object) = Object::parse("", &bytes)
            && let Ok(opened) = object.open(&keys)
        {
            assert!(object.key_id.is_none() || opened == body, "a changed body was authenticated");
        }
    }
}
