package brokerlogin

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// An endpoint may lock a client after some refusals, so the way that it doesn't take is tried only once.
func TestTheEncodingOfTheSecretIsRemembered(t *testing.T) {
	srv := newIDP(t, nil, func(w http.ResponseWriter, r *http.Request, _ int) {
		if _, secret, _ := r.BasicAuth(); secret != "a+b/c=" {
			http.Error(w, "no", http.StatusUnauthorized)
			return
		}
		grant(w, "token", 1000)
	})
	e := newTokenEndpoint(config.OAuth{TokenURL: srv.URL, ClientID: "lockstep", ClientSecretFile: write(t, "secret", "a+b/c=")})
	for _, asked := range []int{2, 3, 4} {
		e.next = time.Now()
		_, err := e.token(t.Context())
		require.NoError(t, err)
		require.Equal(t, asked, srv.count())
	}
}
