package verdict

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// diagnose returns the trouble that the measurements of a MIRRORING partition show. The trouble's kind is empty if the partition is
// healthy.
func (s *Sample) diagnose(r *Reading, instance string, now time.Time) problem.Problem {
	if !isCopying(r.Entry.Record.State) {
		return problem.Problem{}
	}
	loss := now.Sub(r.Safe)
	fetches := now.Sub(r.Fetched) <= s.Quiet
	switch {
	case r.Unlisted && s.HidesDeleted:
		// A sync finds a topic missing a moment before its copy is hidden. Advising a failover would bring a deleted topic back.
		return problem.Problem{
			Kind:    KindTopicDeleted,
			Blocks:  true,
			Title:   "missing on the source",
			Cause:   "the source topic is gone, and Lockstep hides its copy as soon as all brokers confirm the deletion",
			Remedy:  "If this lasts, Lockstep's user may no longer describe the topic: give the right back.",
			Command: problem.Run("check"),
		}
	case r.Unlisted:
		return problem.Problem{
			Kind:    KindTopicFailed,
			Blocks:  true,
			Title:   "missing on the source",
			Cause:   "the source topic is gone: it was deleted, or Lockstep's user may no longer describe it",
			Remedy:  "Give the right back. If the topic was deleted, fail it over, which keeps the copy and opens it for writes.",
			Command: problem.Run("failover --topic", r.Entry.Topic),
		}
	case r.DestinationError != "" && (loss > s.Quiet || !fetches):
		return problem.Problem{
			Kind: KindDestination, Blocks: true, Title: "can't be written to the destination",
			Cause: r.DestinationError, Remedy: destinationRemedy(r), Command: problem.Run("check"),
		}
	case r.Heard.IsZero() && r.SourceError == "" && s.Away == "":
		return problem.Problem{
			Kind: KindUnmeasured, Blocks: true, Title: "not measured yet",
			Cause:  "instance " + instance + " has taken them on, and the source has not told their ends yet",
			Remedy: "This ends within seconds. If it doesn't, test connections and rights.", Command: problem.Run("check"),
		}
	case now.Sub(r.Heard) > s.Quiet && !s.SourceQuota, r.SourceError != "" && !fetches:
		return problem.Problem{
			Kind:    KindSource,
			Blocks:  true,
			Title:   "can't be read from the source",
			Cause:   cmp.Or(r.SourceError, s.Away, "their leader doesn't answer"),
			Remedy:  "Look at their leaders on the source, and test connections and rights on instance " + instance + ".",
			Command: problem.Run("check"),
		}
	case loss > s.Quiet && r.Records != 0:
		return s.lagTrouble(r, loss)
	case r.Held != nil:
		return openTxnTrouble(r, now)
	}
	return problem.Problem{}
}

// isCopying reports whether records are copied in the state s. EPOCH_FENCING counts too, because it lasts only for one write to the ledger.
func isCopying(s epoch.State) bool { return s == epoch.StateMirroring || s == epoch.StateEpochFencing }

// destinationRemedy returns the remedy for a failed write to the destination. It searches the error's text for the name of Kafka's error
// code. The text keeps that name, no matter how the error was passed on.
func destinationRemedy(r *Reading) string {
	switch cause := r.DestinationError; {
	case r.DestinationKind != "":
		return "Mend the cause. Lockstep is trying them again."
	case strings.Contains(cause, "KAFKA_STORAGE_ERROR"):
		return "A disk of the destination is full or broken. Make room and restart that broker; mirroring then goes on by itself."
	case strings.Contains(cause, "NOT_ENOUGH_REPLICAS"):
		return "Bring the destination's replicas back in sync, or lower min.insync.replicas there."
	}
	return "Look at the destination's brokers and their disks. Mirroring goes on by itself once they take writes."
}

func (s *Sample) lagTrouble(r *Reading, loss time.Duration) problem.Problem {
	quotas := func(address string) problem.Command {
		return problem.Tool("kafka-configs.sh --bootstrap-server", address, "--describe", "--entity-type", "clients")
	}
	t := problem.Problem{Kind: KindBehind, Blocks: loss > MaxLoss, Title: "behind", Command: problem.Run("describe --topic", r.Entry.Topic)}
	stall := StallText(r.Still)
	catchesUp := s.gain > 0 && stall == ""
	switch {
	case r.SourceError != "":
		t.Cause = r.SourceError
	case r.Limited:
		t.Cause = "the mirror is at its limit, max_bytes_per_second"
		t.Command = problem.Run("set --mirror", s.Mirror, "--max-bytes-per-second", "0")
		t.Remedy = "Raise the limit, or lift it. A switch or a failover that catches up first ignores it."
		if catchesUp {
			t.Remedy = "The lag shrinks. Wait, raise the limit, or lift it. A switch or a failover that catches up first ignores it."
		}
	case s.SourceQuota:
		t.Cause = "the source throttles Lockstep, which is over its quota there"
		t.Command = quotas("SOURCE:9092")
		t.Remedy = "Raise consumer_byte_rate or request_percentage for Lockstep's user or client id."
	case s.DestinationQuota:
		t.Cause = "the destination throttles Lockstep, which is over its quota there"
		t.Command = quotas("DESTINATION:9092")
		t.Remedy = "Raise producer_byte_rate or request_percentage for Lockstep's user or client id."
	case r.Singly != "" && stall == "":
		t.Cause = "Lockstep takes a round trip to the destination for each small batch of a partition, and can't merge them because " +
			r.Singly
		t.Remedy = "Let the producers send larger batches, with a higher linger.ms, or spread them over more partitions."
	case r.TCPWindow.Bytes > 0 && stall == "":
		t.Cause = "the source's TCP window is the limit, although Lockstep uses many connections: " + r.TCPWindow.String()
		t.Remedy = r.TCPWindow.Remedy()
		if catchesUp {
			t.Remedy = "The lag shrinks, so you can wait. " + t.Remedy
		}
	case r.Safe.IsZero() && catchesUp:
		t.Cause = "the copy has not reached the source's end yet"
		t.Remedy = "The lag shrinks. Wait until it has caught up."
	case r.Safe.IsZero() && r.Gain == 0 && r.Still < s.Quiet:
		t.Cause = "the copy has only just begun"
	case r.Distant && stall == "":
		t.Cause = "Lockstep writes one batch of a partition in each round trip, " +
			"and the round trips to the destination take too long for these records"
		t.Remedy = "If this lasts, look at the machines' load and at their distance from the destination, or spread the records over more partitions."
	case r.Queued:
		t.Cause = "fetched records wait for the destination, which takes them too slowly"
		t.Remedy = "Look at the load, the disks and the replicas of the destination's brokers."
	case stall != "" && r.Held != nil:
		t.Cause = "an open transaction on the source holds more records back than Lockstep can keep"
		t.Remedy = "End that transaction."
	case stall != "":
		t.Cause = "the source has more records, and hands none over"
		t.Remedy = "Look at their leaders on the source, and at Lockstep's log."
	default:
		t.Cause = "records arrive too slowly: the link to the source, or the source itself, is the limit"
		t.Remedy = "Look at the link's bandwidth. On a long link, raise limits.mirror_memory, or spread the records over more partitions."
	}
	if stall != "" {
		t.Cause += "; " + stall
	}
	return t
}

// openTxnTrouble returns the problem to report for an open transaction on the source. The problem is only a warning, because the
// transaction doesn't make a failover lose committed records. A failover leaves that transaction out, and keeps what other producers have
// committed since it began.
func openTxnTrouble(r *Reading, now time.Time) problem.Problem {
	h, p := r.Held, r.Entry
	const tool = "kafka-transactions.sh --bootstrap-server SOURCE:9092"
	where := []string{"--topic", p.Topic, "--partition", fmt.Sprint(p.Partition)}
	t := problem.Problem{
		Kind: KindTransaction, Title: "held by an open transaction", Command: problem.Tool(tool, "describe-producers").With(where...),
		Remedy: "A failover leaves that transaction out and keeps the rest. Its producer or its timeout will end it.",
	}
	who, hangs := "a producer", false
	if len(h.Transactions) > 0 {
		x := h.Transactions[0]
		who = fmt.Sprintf("producer %d", x.ProducerID)
		hangs = x.Hanging
		if x.TransactionalID != "" {
			who += fmt.Sprintf(" (%s)", problem.Name(x.TransactionalID, 100))
		}
	}
	t.Cause = fmt.Sprintf("%s has left it open on the source at offset %d, and readers wait for %s",
		who, h.Offset, plural.Of(h.HighWatermark-h.Offset, "offset"))
	if hangs {
		t.Title = "held by a hanging transaction"
		t.Remedy = "A failover leaves that transaction out and keeps the rest. " +
			"No coordinator lists it: make sure that its producer is gone, then abort it."
		t.Command = problem.Tool(tool, "abort").With(where...).With("--start-offset", fmt.Sprint(h.Transactions[0].FirstOffset))
	} else if now.Sub(h.Since) < openTxnWarnAfter {
		return problem.Problem{}
	}
	return t
}
