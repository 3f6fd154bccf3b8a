//! Protobuf codec with small initial buffers. tonic's default allocates 8 KiB for each direction of each call.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

const INITIAL_BYTES: usize = 512;
/// Maximum size up to which ready messages of a stream are batched into one write.
const BATCH_BYTES: usize = 32 << 10;

#[derive(Default)]
pub(crate) struct SmallBufferCodec<T, U>(PhantomData<(T, U)>);

impl<T: Message + 'static, U: Message + Default + 'static> Codec for SmallBufferCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(INITIAL_BYTES, BATCH_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::new(INITIAL_BYTES, BATCH_BYTES))
    }
}
