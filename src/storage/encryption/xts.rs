//! AES-256-XTS (IEEE 1619) on sectors of 512 bytes, with the sector number as tweak.
//!
//! The crate `xts-mode` passes one block at a time to AES and needs whole sectors. This passes a page at a time, which
//! keeps the CPU's AES pipeline full, and starts at any block. The tests compare both.

use aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes256, Aes256Enc, Block};

/// The unit of encryption. Changing one byte changes its whole block, and no other.
pub const BLOCK_BYTES: usize = 16;
const SECTOR_BLOCKS: usize = 512 / BLOCK_BYTES;
const BATCH_BYTES: usize = 4096;
const BATCH_BLOCKS: usize = BATCH_BYTES / BLOCK_BYTES;
/// A batch that starts inside a sector touches one more.
const BATCH_SECTORS: usize = BATCH_BLOCKS / SECTOR_BLOCKS + 1;

static ZEROS: [u8; BATCH_BYTES] = [0; BATCH_BYTES];

pub(super) struct Xts {
    data: Aes256,
    tweak: Aes256Enc,
}

impl Xts {
    pub(crate) fn new(data_key: [u8; 32], tweak_key: [u8; 32]) -> Xts {
        Xts { data: Aes256::new(&data_key.into()), tweak: Aes256Enc::new(&tweak_key.into()) }
    }

    /// Encrypts the whole blocks that belong at `offset`. A whole batch of zeros, which is preallocated space, stays
    /// as it is.
    pub(crate) fn encrypt(&self, offset: u64, bytes: &mut [u8]) {
        self.transform(offset, bytes, false);
    }

    /// Decrypts the whole blocks that were read at `offset`. A block of zeros was never written, and stays as it is.
    pub(crate) fn decrypt(&self, offset: u64, bytes: &mut [u8]) {
        self.transform(offset, bytes, true);
    }

    fn transform(&self, offset: u64, bytes: &mut [u8], decrypts: bool) {
        assert!((offset as usize | bytes.len()).is_multiple_of(BLOCK_BYTES));
        let mut tweaks = [0; BATCH_SECTORS * SECTOR_BLOCKS];
        let mut masked = [[0; BLOCK_BYTES]; BATCH_BLOCKS];
        for (offset, batch) in (offset..).step_by(BATCH_BYTES).zip(bytes.chunks_mut(BATCH_BYTES)) {
            if *batch == ZEROS {
                continue;
            }
            let (blocks, _) = batch.as_chunks_mut::<BLOCK_BYTES>();
            let tweaks = self.tweaks(offset / BLOCK_BYTES as u64, blocks.len(), &mut tweaks);
            let masked = &mut masked[..blocks.len()];
            for ((masked, block), tweak) in masked.iter_mut().zip(&*blocks).zip(tweaks) {
                *masked = (u128::from_le_bytes(*block) ^ tweak).to_le_bytes();
            }
            match decrypts {
                true => self.data.decrypt_blocks(Block::cast_slice_from_core_mut(masked)),
                false => self.data.encrypt_blocks(Block::cast_slice_from_core_mut(masked)),
            }
            for ((masked, block), tweak) in masked.iter().zip(blocks).zip(tweaks) {
                if !decrypts || *block != [0; BLOCK_BYTES] {
                    *block = (u128::from_le_bytes(*masked) ^ tweak).to_le_bytes();
                }
            }
        }
    }

    /// Computes the tweaks of `count` blocks in `buffer`.
    fn tweaks<'a>(&self, first_block: u64, count: usize, buffer: &'a mut [u128]) -> &'a [u128] {
        let first_sector = u128::from(first_block / SECTOR_BLOCKS as u64);
        let skipped = first_block as usize % SECTOR_BLOCKS;
        let mut sectors: [[u8; BLOCK_BYTES]; BATCH_SECTORS] =
            std::array::from_fn(|index| (first_sector + index as u128).to_le_bytes());
        let sectors = &mut sectors[..(skipped + count).div_ceil(SECTOR_BLOCKS)];
        self.tweak.encrypt_blocks(Block::cast_slice_from_core_mut(sectors));
        for (sector, tweaks) in sectors.iter().zip(buffer.chunks_mut(SECTOR_BLOCKS)) {
            let mut next = u128::from_le_bytes(*sector);
            for tweak in tweaks {
                *tweak = next;
                // Multiplies by x in GF(2^128), without a branch on the secret.
                next = (next << 1) ^ ((next >> 127) * 0x87);
            }
        }
        &buffer[skipped..skipped + count]
    }
}
