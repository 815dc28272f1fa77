package admin

import (
	"cmp"
	"net/http"
	"net/url"

	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// At two sites, these headers of an answer name the clusters that it calls the source and the destination, and a mirror that has waves.
// In a request, the last two name a wave, or one of its topics.
const (
	sourceHeader      = "Lockstep-Source"
	destinationHeader = "Lockstep-Destination"
	mirrorHeader      = "Lockstep-Mirror"
	topicHeader       = "Lockstep-Topic"
)

// SayWay sets those headers.
func SayWay(w http.ResponseWriter, way sites.Direction) {
	w.Header().Set(sourceHeader, way.From)
	w.Header().Set(destinationHeader, way.To)
	if way.Whole != "" {
		w.Header().Set(mirrorHeader, way.Whole)
	}
}

// About makes the client ask about the half whose destination is a cluster, or else about the one that copies a wave. Either may
// be "". It stores in way the names of the clusters that the last answer spoke of.
func (c *Client) About(cluster, wave string, way *sites.Direction) {
	c.cluster = cluster
	c.wave = wave
	c.way = way
}

// AboutTopic makes the client ask about the half that copies a topic, unless [Client.About] has named one.
func (c *Client) AboutTopic(topic string) { c.topic = topic }

// TopicOf returns the first topic that a request is about, or "".
func TopicOf(r *http.Request) string {
	topic, _ := url.PathUnescape(r.Header.Get(topicHeader)) // a broken name is no topic's
	return cmp.Or(r.URL.Query().Get("topic"), topic)
}

// WaveOf returns the wave that a request is about, or any other name.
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
	if err == nil && c.way != nil && resp.Header.Get(destinationHeader) != "" {
		*c.way = sites.Direction{
			From:  resp.Header.Get(sourceHeader),
			To:    resp.Header.Get(destinationHeader),
			Whole: resp.Header.Get(mirrorHeader),
		}
	}
	return resp, err
}
