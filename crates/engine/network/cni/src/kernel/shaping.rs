//! Traffic shaping with token bucket filters (`tc-tbf(8)`).
//!
//! A qdisc shapes only outgoing traffic. Traffic to a pod is shaped on the host veth. Traffic from a pod arrives on
//! that veth, so it is redirected to an `ifb` interface and shaped there.

use netlink_packet_route::link::InfoKind;
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};
use rtnetlink::LinkIfb;
use rtnetlink::packet_core::{
    DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rustix::io::Errno;

use futures_util::StreamExt;

use super::{Context, Kernel};
use crate::bandwidth::Limit;
use crate::error::Error;

/// Attributes of a token bucket filter, from `linux/pkt_sched.h`.
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
/// Ethernet accounting, for which the kernel needs no rate table.
const TC_LINKLAYER_ETHERNET: u8 = 1;
/// Nanoseconds in a tick of the kernel's packet scheduler.
const TICK_NS: u64 = 64;
/// Makes a tc filter match every protocol. In network byte order.
const ETH_P_ALL: u16 = 0x0003_u16.to_be();

impl Kernel {
    /// Limits the egress of an interface.
    pub(crate) async fn limit_egress(&self, index: u32, name: &str, limit: Limit) -> Result<(), Error> {
        let what = || format!("set an egress limit of {} bytes per second on {name}", limit.rate);
        let index = i32::try_from(index).map_err(|_| Error::kernel(what(), Errno::RANGE))?;
        let mut message = TcMessage::with_index(index);
        message.header.parent = TcHandle::ROOT;
        message.header.handle = TcHandle { major: 1, minor: 0 };
        message.attributes.push(TcAttribute::Kind("tbf".to_owned()));
        message.attributes.push(TcAttribute::Options(bucket(limit)));
        let mut request = NetlinkMessage::from(RouteNetlinkMessage::NewQueueDiscipline(message));
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL;
        let mut answers = self.handle.clone().request(request).context(what)?;
        while let Some(answer) = answers.next().await {
            if let NetlinkPayload::Error(error) = answer.payload {
                return Err(Error::kernel(what(), error.to_io()));
            }
        }
        Ok(())
    }

    /// Limits the ingress of an interface by redirecting it to a new `ifb` interface named `shaper`.
    pub(crate) async fn limit_ingress(&self, index: u32, name: &str, shaper: &str, limit: Limit) -> Result<(), Error> {
        let what = || format!("set an ingress limit of {} bytes per second on {name}", limit.rate);
        let made = self
            .handle
            .link()
            .add(LinkIfb::new(shaper).up().build())
            .execute()
            .await;
        made.context(what)?;
        let through = self.link(shaper).await?.filter(|link| link.kind == Some(InfoKind::Ifb));
        let through = through.ok_or_else(|| Error::kernel(what(), Errno::NODEV))?;
        self.limit_egress(through.index, shaper, limit).await?;
        let signed = i32::try_from(index).map_err(|_| Error::kernel(what(), Errno::RANGE))?;
        self.handle
            .qdisc()
            .add(signed)
            .ingress()
            .execute()
            .await
            .context(what)?;
        let filter = self.handle.traffic_filter(signed).add().parent(0xffff_0000);
        let filter = filter
            .priority(1)
            .protocol(ETH_P_ALL)
            .redirect(through.index)
            .context(what)?;
        filter.execute().await.context(what)
    }
}

/// Encodes the options of a token bucket: `struct tc_tbf_qopt`, the exact rate, and the burst in bytes.
fn bucket(limit: Limit) -> Vec<TcOption> {
    let rate = u32::try_from(limit.rate).unwrap_or(u32::MAX);
    let burst_ns = u64::from(limit.burst).saturating_mul(1_000_000_000) / limit.rate.max(1);
    let burst_ticks = u32::try_from(burst_ns / TICK_NS).unwrap_or(u32::MAX);
    // `struct tc_ratespec`: cell_log, linklayer, overhead, cell_align, mpu, rate.
    let mut parms = vec![0, TC_LINKLAYER_ETHERNET, 0, 0, 0, 0, 0, 0];
    parms.extend(rate.to_ne_bytes());
    // No peak rate.
    parms.extend([0; 12]);
    parms.extend(limit.queue.to_ne_bytes());
    parms.extend(burst_ticks.to_ne_bytes());
    parms.extend(0_u32.to_ne_bytes());
    let option = |kind: u16, value: Vec<u8>| TcOption::Other(DefaultNla::new(kind, value));
    let mut options = vec![
        option(TCA_TBF_PARMS, parms),
        option(TCA_TBF_BURST, limit.burst.to_ne_bytes().to_vec()),
    ];
    if limit.rate > u64::from(u32::MAX) {
        options.push(option(TCA_TBF_RATE64, limit.rate.to_ne_bytes().to_vec()));
    }
    options
}
