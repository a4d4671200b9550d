package conuredb

import (
	"fmt"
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

func TestFormattingOmitsCredentials(t *testing.T) {
	config := Config{Servers: []string{"http://node1:8081"}, User: "ada", Password: "hunter2", Token: "hunter3"}
	client := &Client{config: config}
	text := fmt.Sprintf("%v %+v %#v %v %+v %#v", config, &config, config, client, client, client)
	if strings.Contains(text, "hunter") || !strings.Contains(text, "node1") {
		t.Error(text)
	}
}
