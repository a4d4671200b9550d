package conuredb

import (
	"strings"
	"testing"
)

func TestNewNamesTheWrongField(t *testing.T) {
	servers := []string{"node1:8081"}
	for field, config := range map[string]Config{
		"Servers[1]": {Servers: []string{"node1:8081", "ftp://node2"}},
		"Timeout":    {Servers: servers, Timeout: 15},
		"Token":      {Servers: servers, Token: "two\nlines"},
	} {
		if _, err := New(config); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: got %v", field, err)
		}
	}
}
