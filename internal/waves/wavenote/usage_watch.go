package wavenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// WatchNote holds when an operator asked a mirror's fronts to note what their clients do.
var WatchNote = ledger.Declare[time.Time]("watch", ledger.PerMirror, "e27316a4")
