package admin

import (
	"cmp"
	"net/http"
	"net/url"

	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// In an installation at two sites, these HTTP headers specify the direction of mirroring that a message is about. In a response,
// sourceHeader and destinationHeader name the two clusters, and mirrorHeader names the mirror if it has waves. In a request, mirrorHeader
// names a wave, and topicHeader names one of a wave's topics.
const (
	sourceHeader      = "Lockstep-Source"
	destinationHeader = "Lockstep-Destination"
	mirrorHeader      = "Lockstep-Mirror"
	topicHeader       = "Lockstep-Topic"
)

// SetDirectionHeaders sets the response headers that name the source, the destination, and the mirror if it has waves.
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

// SetTopic makes the client's requests refer to the direction in which the topic is currently copied, unless [Client.SetTarget] has chosen
// a direction.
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
