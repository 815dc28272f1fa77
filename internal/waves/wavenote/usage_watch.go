package wavenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// WatchNote holds the time at which an operator ran `lockstep waves --watch`. That command makes a mirror's fronts track which topics and
// groups their clients use.
var WatchNote = ledger.Declare[time.Time]("watch", ledger.PerMirror, "e27316a4")
