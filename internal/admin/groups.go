package admin

import (
	"net/http"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

func groupRoutes(s *control.Service) map[string]http.HandlerFunc {
	return map[string]http.HandlerFunc{
		"POST /v1/groups/sync": func(w http.ResponseWriter, r *http.Request) {
			var req control.GroupSyncRequest
			if err := read(w, r, &req); err != nil {
				answer(w, nil, err)
				return
			}
			res, err := s.SyncGroups(r.Context(), req)
			answer(w, res, err)
		},
	}
}
