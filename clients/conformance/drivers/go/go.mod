module driver

go 1.23

require conuredb v0.0.0

replace conuredb => ../../../go
