package wavenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// WatchNote holds when an operator told a mirror's fronts to track what their clients use.
var WatchNote = ledger.Declare[time.Time]("watch", ledger.PerMirror, "e27316a4")
