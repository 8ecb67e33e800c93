vaults: []
next: ""
