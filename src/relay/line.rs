//! What a client's requests go over: a connection of its own, or a share of one. [`Lines`] alone decides which.
//!
//! Shared are commands on data that have one reply, wait for nothing and leave nothing in the connection. Everything else moves
//! the client to a connection of its own, which is told what the client has said of itself. It goes back when nothing lives there
//! that could not be said again. It moves only between two requests, when all replies are there: so its commands run in order.
//! Those of others give way to it meanwhile (`moves`).

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::Interest;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::monitors::{MonitorFilter, note_own};
use super::moves::Precedence;
use super::reserve::Login;
use super::{Attachment, ConnectOptions, ConnectionShare, Credentials, OpenError, Opened, Upstreams};
use crate::command::{Durability, Effect, LeftState, Relayed, Topic};
use crate::limits::{GREETING_BYTES, GREETING_REST, OWN_CONNECTION_REST, SHARED_LARGE_BYTES};
use crate::net::{Socket, Transport};
use crate::protocol::{Extent, Head};

/// A client's way to the upstream, used as a [`Socket`] is: ask what is ready, try, and get `WouldBlock` when it is not.
#[derive(Debug)]
pub enum Line {
    /// The client's own.
    Own(Socket),
    /// Others send their requests over it as well.
    Shared(ConnectionShare),
}

impl Line {
    /// Whether what the client leaves there stays, and is lost with it.
    pub fn keeps_state(&self) -> bool {
        matches!(self, Self::Own(_))
    }

    /// Whether something may have come.
    pub fn is_readable(&self) -> bool {
        match self {
            Self::Own(socket) => socket.is_readable(),
            Self::Shared(share) => share.is_readable(),
        }
    }

    /// Whether it is to be given back as soon as all has been answered.
    pub fn is_spent(&self) -> bool {
        matches!(self, Self::Shared(share) if share.is_spent())
    }

    /// Whether replies were thrown away, because the client left too many unread.
    pub fn has_overflowed(&self) -> bool {
        matches!(self, Self::Shared(share) if share.has_overflowed())
    }

    /// Waits until it is ready for any of `interest`, or has overflowed. An error shows when it is used. Safe to cancel.
    pub async fn wait(&self, interest: Option<Interest>) {
        match (self, interest) {
            (Self::Own(socket), Some(interest)) => drop(socket.ready(interest).await),
            (Self::Own(_), None) => pending().await,
            (Self::Shared(share), interest) => share.ready(interest.unwrap_or(Interest::ERROR)).await,
        }
    }

    /// These `words` are about to be sent, and no client has asked for it: a [`MonitorFilter`] leaves them out.
    pub fn note_own(&self, words: &[&[u8]]) {
        match self {
            Self::Own(socket) => note_own(socket, words),
            Self::Shared(share) => share.note_own(words),
        }
    }

    /// Nothing more will be sent: the stream ends behind what is still to come.
    pub fn shutdown_write(&mut self) -> io::Result<()> {
        match self {
            Self::Own(socket) => socket.shutdown_write(),
            Self::Shared(share) => {
                share.leave();
                Ok(())
            }
        }
    }
}

impl Transport for Line {
    /// Waits until it is ready for any of `interest`, or has failed. One task waits at a time.
    async fn ready(&self, interest: Interest) -> io::Result<()> {
        match self {
            Self::Own(socket) => socket.ready(interest).await,
            Self::Shared(share) => {
                share.ready(interest).await;
                Ok(())
            }
        }
    }

    /// Appends what has come to `buffer`; 0 at the stream's end.
    fn try_read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Own(socket) => socket.try_read(buffer),
            Self::Shared(share) => share.try_read(buffer),
        }
    }

    /// Sends as much as is taken. Over a shared connection these must be whole requests with one reply each, and all are taken
    /// or none.
    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Own(socket) => socket.try_write(bytes),
            Self::Shared(share) => share.try_write(bytes),
        }
    }
}

/// A line that is being opened.
pub type Opening = Pin<Box<dyn Future<Output = Result<Opened, OpenError>> + Send>>;

/// How far a client is with what it has asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyBacklog {
    /// It does not read its replies, perhaps because it writes a long pipeline first.
    Unread,
    /// Replies are to come.
    Unanswered,
    /// All is answered, and something lives in its connection that another would not have.
    Tied,
    /// Any line would do for what comes next.
    Nothing,
}

/// The request that is to pass next, and its client.
#[derive(Debug)]
pub struct Upcoming<'a> {
    /// What it is, where it is understood.
    pub command: Option<Relayed>,
    /// The client's input from its first byte on.
    pub bytes: &'a [u8],
    /// The longest argument that may pass.
    pub longest: usize,
    pub credentials: &'a Credentials,
    /// The client will never move again.
    pub is_bound: bool,
    pub backlog: ReplyBacklog,
}

/// What has to happen before a request passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineChoice {
    /// Nothing: it goes over the present line, or the one that is opened next.
    Pass,
    /// It has to come whole.
    ReadMore,
    /// All before it has to be answered.
    Wait,
    /// The present line has to be given back.
    Change,
    /// It is a QUIT, and there is no connection for it to end but the client's.
    Quit,
}

/// One client's lines, one after the other.
#[derive(Debug)]
pub struct Lines {
    /// The server that they have led to. The client is not moved to another: it may rely on what it has loaded there.
    attachment: Option<Attachment>,
    /// `None`: it has one connection, its own.
    sharing: Option<Box<Sharing>>,
}

#[derive(Debug, Default)]
struct Sharing {
    /// What the present line is for, or the next.
    need: LineNeed,
    /// Others wait until the client has said who it is.
    turn: Option<OwnedSemaphorePermit>,
    /// Until then it keeps a connection of its own.
    own_until: Option<Instant>,
    /// It has named that connection, or asked for its number: as which of all clients, and when.
    named: Option<(u64, Instant)>,
    /// When it is looked whether an idle client still needs it.
    look: Option<Instant>,
    knows_number: bool,
    login: Option<Arc<Login>>,
    precedence: Precedence,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LineNeed {
    #[default]
    Share,
    /// A connection for a moment, to say who the client is.
    Greeting,
    Own,
    /// A connection without a database and a name, which a server refuses to set while it runs a script.
    Bare,
}

impl Lines {
    pub fn new(upstreams: &Upstreams) -> Self {
        Self { attachment: None, sharing: upstreams.is_sharing.then(Box::default) }
    }

    /// What the request that begins so is, by our table and by what the upstream has said.
    #[inline]
    pub fn command(&self, upstreams: &Upstreams, head: &Head) -> Relayed {
        let command = Relayed::of(head);
        let is_plain =
            self.sharing.is_some() && command.is_unknown() && upstreams.learned.is_plain(head.word(0)) == Some(true);
        if is_plain { Relayed { left: LeftState::Nothing, ..command } } else { command }
    }

    /// Whether the upstream is to be asked what this command is.
    #[inline]
    pub fn needs_description(&self, upstreams: &Upstreams, name: &[u8], command: Relayed) -> bool {
        self.sharing.is_some() && command.is_unknown() && !name.is_empty() && upstreams.learned.is_plain(name).is_none()
    }

    /// What this command waits for, if it refers to writes that may have gone over another line.
    pub fn needs_mark(&self, command: Relayed) -> Option<Durability> {
        match command.topic {
            Topic::OwnWrites(durability) if self.sharing.is_some() => Some(durability),
            _ => None,
        }
    }

    /// What stands between the client and a `MONITOR` that it is about to send.
    pub fn monitor_filter(&self) -> Option<Box<MonitorFilter>> {
        self.sharing.is_some().then(|| Box::new(MonitorFilter::new()))
    }

    /// What has to happen before the `next` request passes, where the client has this `line`.
    #[inline]
    pub fn choose<'a>(
        &self,
        upstreams: &Upstreams,
        line: Option<&Line>,
        next: impl FnOnce() -> Upcoming<'a>,
    ) -> LinePlan {
        match &self.sharing {
            None => LinePlan { choice: LineChoice::Pass, need: LineNeed::Own, is_move: false },
            Some(sharing) => sharing.choose(upstreams, line, &next()),
        }
    }

    /// Where this `plan` moves the client, later requests of others give way until it [has written](Self::has_written).
    #[inline]
    pub fn announce(&mut self, upstreams: &Upstreams, plan: LinePlan) {
        if let Some(sharing) = self.sharing.as_mut().filter(|_| plan.is_move) {
            sharing.precedence.begin_move(&upstreams.moves);
        }
    }

    /// Whether the client's requests are not to be written yet, since another's has come before them and waits for a connection.
    #[inline]
    pub fn gives_way(&mut self, upstreams: &Upstreams) -> bool {
        self.sharing.as_mut().is_some_and(|sharing| sharing.precedence.gives_way(&upstreams.moves))
    }

    /// Where the client [gives way](Self::gives_way): until it is worth asking again. Safe to cancel.
    #[inline]
    pub fn way_given(&self) -> Option<impl Future<Output = ()> + use<>> {
        self.sharing.as_ref()?.precedence.wait()
    }

    /// Requests of the client have been written to this `line`.
    #[inline]
    pub fn has_written(&mut self, line: &Line) {
        if let Some(sharing) = self.sharing.as_mut().filter(|_| line.keeps_state()) {
            sharing.precedence.end_move();
        }
    }

    /// The request for which this `plan` was made passes as soon as a line is open.
    #[inline]
    pub fn follow(&mut self, upstreams: &Upstreams, plan: LinePlan, command: Option<Relayed>) {
        let Some(sharing) = &mut self.sharing else { return };
        sharing.need = plan.need;
        if plan.need == LineNeed::Share {
            return;
        }
        let now = Instant::now();
        if plan.need == LineNeed::Own {
            (sharing.own_until, sharing.turn) = (Some(now + OWN_CONNECTION_REST), None);
        }
        if let Some(Relayed { topic: topic @ (Topic::ClientId | Topic::ClientName), .. }) = command {
            sharing.knows_number |= topic == Topic::ClientId;
            let place = sharing.named.map_or_else(|| upstreams.pools.next_named(), |(place, _)| place);
            sharing.named = Some((place, now));
        }
        sharing.look.get_or_insert(now + GREETING_REST);
    }

    /// The line that is needed next, where it is there without waiting; else its opening.
    pub fn open(&mut self, upstreams: &Arc<Upstreams>, options: ConnectOptions) -> Result<Opened, Opening> {
        let upstreams = Arc::clone(upstreams);
        let Some(sharing) = &mut self.sharing else { return Err(Box::pin(upstreams.open(options))) };
        sharing.login = Some(upstreams.logins.of(&options.credentials));
        match sharing.need {
            LineNeed::Share => upstreams.share_at_once(&options).ok_or_else(|| Box::pin(upstreams.share(options)) as _),
            LineNeed::Greeting => Err(Box::pin(upstreams.open_in_turn(options))),
            LineNeed::Own => Err(Box::pin(upstreams.open(options))),
            LineNeed::Bare => Err(Box::pin(upstreams.open(options.bare()))),
        }
    }

    /// A line has been opened. `None`: the client's server is the upstream no more.
    pub fn opened(&mut self, Opened { line, attachment, turn, .. }: Opened) -> Option<Line> {
        if self.attachment.get_or_insert(attachment).is_retired() {
            return None;
        }
        if let Some(sharing) = &mut self.sharing {
            sharing.turn = turn;
        }
        Some(line)
    }

    /// All that was asked over this `line` has been answered, and the next request goes over another. It `is` so now.
    pub fn give_back(&mut self, upstreams: &Upstreams, line: Line, is: ConnectOptions) {
        let Some(sharing) = &mut self.sharing else { return };
        let login = upstreams.logins.of(&is.credentials);
        let is_large = matches!(&line, Line::Shared(share) if share.is_large());
        let own_until = is_large.then(|| Instant::now() + OWN_CONNECTION_REST);
        // Who knows its number may end it any time.
        if let (Line::Own(socket), Some(attachment), false) = (line, &self.attachment, sharing.knows_number) {
            login.keep(socket, attachment.another(), if sharing.need == LineNeed::Bare { is.bare() } else { is });
        }
        let precedence = std::mem::take(&mut sharing.precedence);
        **sharing = Sharing { own_until, login: Some(login), precedence, ..Sharing::default() };
    }

    /// The client has no line: it was lost, or could not be opened.
    pub fn lost(&mut self) {
        if let Some(sharing) = &mut self.sharing {
            **sharing = Sharing { login: sharing.login.take(), ..Sharing::default() };
        }
    }

    /// The server has refused a write over this `line`; see [`Attachment::note_readonly`].
    pub fn note_readonly(&self, line: &Line) {
        if let Line::Shared(share) = line {
            share.attachment().note_readonly();
        }
        self.attachment.iter().for_each(Attachment::note_readonly);
    }

    /// Whether the server that the client has spoken to is the upstream no more.
    pub fn is_retired(&self) -> bool {
        self.attachment.as_ref().is_some_and(Attachment::is_retired)
    }

    /// Waits until it is so. Safe to cancel.
    pub async fn retired(&self) {
        match &self.attachment {
            Some(attachment) => attachment.retired().await,
            None => pending().await,
        }
    }

    /// Whether another line may take the place of a lost one, where all that lived in it `is_known`.
    pub fn replaces(&self, is_known: bool) -> bool {
        is_known && self.sharing.is_some()
    }

    /// The next line may lead to any server.
    pub fn detach(&mut self) {
        self.attachment = None;
    }

    /// When [`look`](Self::look) is due.
    pub fn due(&self) -> Option<Instant> {
        self.sharing.as_ref()?.look
    }

    /// Whether a client that has said nothing new is to give its line back.
    pub fn look(&mut self, upstreams: &Upstreams, backlog: ReplyBacklog, is_bound: bool) -> bool {
        let Some(sharing) = &mut self.sharing else { return false };
        if backlog != ReplyBacklog::Unanswered {
            sharing.turn = None;
        }
        let is_awaited = sharing.turn.is_some() || sharing.is_named(upstreams) || sharing.is_scarce();
        let rest = if is_awaited { GREETING_REST } else { OWN_CONNECTION_REST };
        sharing.look = (!is_bound || sharing.turn.is_some()).then(|| Instant::now() + rest);
        backlog == ReplyBacklog::Nothing && !sharing.keeps_own(upstreams)
    }
}

/// What [`Lines::choose`] has decided.
#[derive(Debug, Clone, Copy)]
pub struct LinePlan {
    pub choice: LineChoice,
    need: LineNeed,
    /// The request needs a connection of the client's own, and there is none yet.
    is_move: bool,
}

impl Sharing {
    fn choose(&self, upstreams: &Upstreams, line: Option<&Line>, next: &Upcoming<'_>) -> LinePlan {
        let Upcoming { command, backlog, .. } = *next;
        // Servers refuse what a client begins that has to authenticate first, before it has ended.
        let is_stranger = upstreams.wants_password_of(next.credentials);
        let has_own = line.is_some_and(Line::keeps_state) && self.need != LineNeed::Bare;
        let (mut need, extent) = match command {
            Some(command) if command.is_plain() && !is_stranger => {
                let extent = Extent::of(next.bytes, SHARED_LARGE_BYTES.min(next.longest));
                (if extent == Extent::Other { LineNeed::Own } else { LineNeed::Share }, extent)
            }
            Some(command) if command.introduces() => (LineNeed::Greeting, Extent::of(next.bytes, GREETING_BYTES)),
            Some(Relayed { topic: Topic::Kill, .. }) if !has_own => (LineNeed::Bare, Extent::Other),
            _ => (LineNeed::Own, Extent::Other),
        };
        let is_answered = matches!(backlog, ReplyBacklog::Tied | ReplyBacklog::Nothing);
        let change = if is_answered { LineChoice::Change } else { LineChoice::Wait };
        let choice = match line {
            _ if extent == Extent::Partial => LineChoice::ReadMore,
            _ if !has_own && command.is_some_and(|command| command.effect == Effect::Quit) => LineChoice::Quit,
            None if need == LineNeed::Share && self.keeps_own(upstreams) => {
                need = LineNeed::Own;
                LineChoice::Pass
            }
            Some(Line::Shared(_)) if need != LineNeed::Share => change,
            // It may never read before it has written all. The others go, and the connection is as good as its own.
            Some(Line::Shared(share)) if backlog == ReplyBacklog::Unread => {
                share.dismiss_others();
                LineChoice::Pass
            }
            Some(Line::Shared(share)) if share.is_large() || share.is_over() => change,
            Some(Line::Own(_)) if !has_own && need != LineNeed::Bare => change,
            Some(Line::Own(_))
                if need == LineNeed::Share && backlog == ReplyBacklog::Nothing && !self.keeps_own(upstreams) =>
            {
                change
            }
            // Alone, so that it is known whether it was accepted.
            Some(Line::Own(_))
                if backlog == ReplyBacklog::Unanswered
                    && !next.is_bound
                    && command.is_some_and(Relayed::identifies) =>
            {
                LineChoice::Wait
            }
            _ => LineChoice::Pass,
        };
        // Nobody waits for the greeting of a client that has just come: thousands may.
        let is_move = need != LineNeed::Share
            && !has_own
            && !matches!(choice, LineChoice::Quit | LineChoice::ReadMore)
            && (need == LineNeed::Own || matches!(line, Some(Line::Shared(_))));
        LinePlan { choice, need, is_move }
    }

    fn keeps_own(&self, upstreams: &Upstreams) -> bool {
        self.is_named(upstreams) || (!self.is_scarce() && self.own_until.is_some_and(|until| Instant::now() < until))
    }

    /// Whether somebody may be about to use the connection's name or number. Some libraries set or ask them on each of thousands.
    fn is_named(&self, upstreams: &Upstreams) -> bool {
        self.named.is_some_and(|(place, at)| at.elapsed() < OWN_CONNECTION_REST && upstreams.pools.is_recent(place))
    }

    /// Whether no further connection can be opened with the client's password.
    fn is_scarce(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.is_refused())
    }
}
