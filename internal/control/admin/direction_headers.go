package admin

import (
	"cmp"
	"net/http"
	"net/url"

	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// An installation with two sites can mirror in either direction between its clusters. These HTTP headers say which direction a message is
// about.
//
//   - A request can name a wave in mirrorHeader, or a topic in topicHeader. It is then about the direction in which that wave or topic is
//     currently copied.
//   - A response names the two clusters in sourceHeader and destinationHeader. If the mirror is divided into waves, mirrorHeader has the
//     name of the whole mirror.
const (
	sourceHeader      = "Lockstep-Source"
	destinationHeader = "Lockstep-Destination"
	mirrorHeader      = "Lockstep-Mirror"
	topicHeader       = "Lockstep-Topic"
)

// SetDirectionHeaders sets the response headers that name the source and the destination. For a mirror that is divided into waves, it also
// sends the mirror's name, so that the client can distinguish that name from the waves' names.
func SetDirectionHeaders(w http.ResponseWriter, direction sites.Direction) {
	w.Header().Set(sourceHeader, direction.From)
	w.Header().Set(destinationHeader, direction.To)
	if direction.Whole != "" {
		w.Header().Set(mirrorHeader, direction.Whole)
	}
}

// SetTarget chooses the direction of mirroring that the client's requests are about. If cluster is not "", it is the direction into that
// cluster. Otherwise, if wave is not "", it is the direction in which that wave is currently copied. After each response, the client stores
// the names of that response's source and destination in *direction.
func (c *Client) SetTarget(cluster, wave string, direction *sites.Direction) {
	c.cluster = cluster
	c.wave = wave
	c.direction = direction
}

// SetTopic makes the client name a topic in each request. In an installation with two sites, the server then applies the request to the
// cluster into which that topic is currently copied. A cluster or wave from [Client.SetTarget] takes precedence.
func (c *Client) SetTopic(topic string) { c.topic = topic }

// TopicOf returns the first topic that a request is about, or "".
func TopicOf(r *http.Request) string {
	topic, _ := url.PathUnescape(r.Header.Get(topicHeader)) // A header that can't be decoded is treated as naming no topic.
	return cmp.Or(r.URL.Query().Get("topic"), topic)
}

// WaveOf returns the name of the wave or mirror that a request is about, or "". It doesn't check that the name exists.
func WaveOf(r *http.Request) string {
	return cmp.Or(r.URL.Query().Get("mirror"), r.Header.Get(mirrorHeader))
}

func (c *Client) send(req *http.Request) (*http.Response, error) {
	if c.cluster != "" {
		q := req.URL.Query()
		q.Set("cluster", c.cluster)
		req.URL.RawQuery = q.Encode()
	}
	if c.wave != "" {
		req.Header.Set(mirrorHeader, c.wave)
	}
	if c.topic != "" {
		req.Header.Set(topicHeader, url.PathEscape(c.topic))
	}
	resp, err := c.http.Do(req)
	if err == nil && c.direction != nil && resp.Header.Get(destinationHeader) != "" {
		*c.direction = sites.Direction{
			From:  resp.Header.Get(sourceHeader),
			To:    resp.Header.Get(destinationHeader),
			Whole: resp.Header.Get(mirrorHeader),
		}
	}
	return resp, err
}
